"""The names of functions in C++ and Rust, and how a node without a demangler gets them."""

import json
from pathlib import Path

import pytest

from sunder.harness.worlds.nodes.agents.failpoints.names import Names
from sunder.machine.demangling import demangle

HASH = "17h8275b346c8053047E"


@pytest.mark.parametrize(
    ("symbol", "name"),
    [
        ("_ZNK2db3Log4sizeEv", "db::Log::size"),
        ("_ZN2db3Log4syncEv.cold", "db::Log::sync"),
        ("_ZN2db3LogC2Ev", "db::Log::Log"),
        ("_ZN2db3LogISt6vectorIiSaIiEEE6appendEPFviE", "db::Log::append"),
        ("_ZN2db4readIiEESt6vectorIT_SaIS2_EEv", "db::read"),
        ("_ZN2db4nameB5cxx11Ev", "db::name"),
        ("_ZN12_GLOBAL__N_14syncEv", "sync"),
        ("_ZN2db3LoglsEi", "db::Log::operator"),
        ("_ZN2dbltIiEEbT_S1_", "db::operator"),
        ("_ZNK2db3LogcvbEv", "db::Log::operator"),
        ("_ZZN2db4syncEvENKUlvE_clEv", "db::sync::{lambda}::operator"),
        ("_ZThn8_N2db3Log4syncEv", ""),
        ("_ZSt4moveIRN2db3LogEEOT_S3_", ""),
        ("_RNvCs1a_2db4sync.llvm.77", "db::sync"),
        ("_RNCNvCs1a_2db4syncs0_0B3_", "db::sync::{closure}"),
        (
            "_RNvXs_Csk0khq4yuJiz_6serverNtB4_7JournalNtB4_7Storage13append_record",
            "server::Journal::append_record",
        ),
        ("_RINvNtCsiNekjdl96nZ_4core3ptr9drop_glueNCNvCsk0khq4yuJiz_6server4mains0_0EBF_", ""),
        (f"_ZN2db4sync{HASH}", "db::sync"),
        (f"_ZN2db4sync28_$u7b$$u7b$closure$u7d$$u7d${HASH}", "db::sync::{closure}"),
        (f"_ZN51_$LT$server..Journal$u20$as$u20$server..Storage$GT$6append{HASH}", "server::Journal::append"),
        (f"_ZN34_$LT$u64$u20$as$u20$db..Encode$GT$6encode{HASH}", "db::Encode::encode"),
        (f"_ZN42_$LT$$RF$T$u20$as$u20$core..fmt..Debug$GT$3fmt{HASH}", ""),
        (f"_ZN9hashbrown3raw6rehash{HASH}", ""),
        ("_Znot", ""),
        ("_Rx", ""),
    ],
)
def test_a_function_is_named_by_its_path(symbol: str, name: str) -> None:
    assert demangle(symbol) == name


def test_an_agent_asks_for_each_name_once_and_its_successor_not_at_all(tmp_path: Path) -> None:
    file = tmp_path / "names"
    names = Names(str(file))
    assert (names.look_up("_Z1fv"), names.look_up("_Z1fv"), names.read_new()) == ("", "", False)
    assert (names.take_unreported(), names.take_unreported()) == (["_Z1fv"], [])
    file.write_text(f'{{"cut off\n{json.dumps({"_Z1fv": "f"})}')
    for each in (names, Names(str(file))):
        assert (each.read_new(), each.read_new()) == (True, False)
        assert (each.look_up("_Z1fv"), each.take_unreported()) == ("f", [])
