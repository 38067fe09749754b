// Commands: each wraps between its words, and has a button that copies it.

const PATH_CHARACTERS_MAX = 60;

const unquote = (word) => word.replace(/'([^']*)'|"([^"]*)"/g, "$1$2");
const quote = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`);

// Returns a command with the paths that the page's folder has now, if that was copied or downloaded out of its project.
// Within a project of the same name, the paths stay relative, because a container may see that project elsewhere.
function relocate(command) {
  const { folder, project } = document.querySelector("main")?.dataset ?? {};
  if (!folder || location.protocol !== "file:" || location.host) return command;
  const then = unquote(folder), now = decodeURIComponent(location.pathname).replace(/\/[^/]*$/, "");
  if (now === then || now.endsWith(`/${project}/${then}`) || /^\/[A-Za-z]:/.test(now)) return command;
  return command.replace(/(?:'[^']*'|"[^"]*"|[^\s'"])+/g, (word) =>
    `${unquote(word)}/`.startsWith(`${then}/`) ? quote(now + unquote(word).slice(then.length)) : word,
  );
}

// A report that was taken out of its campaign's folder cannot lead back.
for (const link of document.querySelectorAll("a[data-run]")) {
  if (!decodeURIComponent(location.pathname).includes(`/${link.dataset.run}/`)) link.remove();
}

for (const command of document.querySelectorAll(".command code")) {
  // Browsers would also wrap after each hyphen of an option.
  const parts = relocate(command.textContent).split(/([^\s,]+,?)/);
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
