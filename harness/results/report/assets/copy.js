// Commands: each wraps between its words, and has a button that copies it.

const PATH_CHARACTERS_MAX = 60;

for (const command of document.querySelectorAll(".command code")) {
  // Browsers would also wrap after each hyphen of an option.
  const parts = command.textContent.split(/([^\s,]+,?)/);
  const wrap = (word) => node("span", {}, word);
  // Only the style hides the start of a long path. So the button and a selection still copy all of it.
  const clip = (word) => node("span", { class: "long-path", title: word }, node("bdi", { dir: "ltr" }, word));
  const isLongPath = (word) => word.length > PATH_CHARACTERS_MAX && /^[^-=][^=]*\/[^=]*$/.test(word);
  command.replaceChildren(...parts.map((part, at) => (at % 2 ? (isLongPath(part) ? clip : wrap)(part) : part)));
}

for (const button of document.querySelectorAll(".copy")) {
  button.hidden = false;
  button.addEventListener("click", async () => {
    const command = button.parentElement.querySelector("code");
    try {
      await navigator.clipboard.writeText(command.textContent);
      button.textContent = "Copied";
    } catch {
      // Browsers may refuse access to the clipboard. Select the text, so that the user can copy it.
      getSelection().selectAllChildren(command);
      button.textContent = "Selected";
    }
    setTimeout(() => { button.textContent = "Copy"; }, 1600);
  });
}
