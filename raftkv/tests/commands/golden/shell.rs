//! Tests the interactive shell, with input from a pipe and from a terminal.

use super::terminal::{CTRL_C, CTRL_D, Terminal, UP};
use super::transcript::Transcript;
use crate::common::{Cluster, stderr};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;

#[tokio::test(flavor = "multi_thread")]
async fn a_script_runs_until_its_first_failure() {
    let cluster = Cluster::start(1).await;
    let mut transcript = Transcript::of(&cluster);
    for script in [
        "put color green\nput 'two words' \"it is\" # a remark\n\nscan\n",
        "get missing\nput color never\n",
        "put color red\nput color --nonsense\nput color never\n",
        "put a 'over two\nlines'\nget a\nexit\nput color never\n",
        "get color -o json --context nowhere\n",
        "put color\n",
        "import\n",
        "put 'open\n",
        "put b \\\n    'over two lines'\nget b # a remark \\\nget a\n",
        "get missing \\\n    --meta\nget a\n",
        "get a\nput never \\\n",
        "raftkv-cli get color\nshell\n",
        "txn\nif { absent(lock) }\nthen {\n    put lock \"it's me\"\n\n    put other 1\n}\n\nget lock\n",
        "txn -o json\n{\"then\": [{\"get\": {\"key\": \"lock\",\n\n\"count_only\": true}}]}",
        "get other\ntxn\nthen {\n    pot other 2\n}\n\nput never 1\n",
        "txn\n\nput never 1\n",
        "put e ''\nput l 'a line\n'\nget e\nget l\nget e -o plain\nput e last --prev\nget e\nget missing\n",
    ] {
        let mut cli = cluster.cli_at(&cluster.endpoints());
        cli.env("RAFTKV_CONTEXTS", cluster.folder.path().join("contexts.toml"));
        transcript.run_with_input(cli, &["shell"], script);
    }
    transcript.check("shell");
}

/// The script is longer than what the shell reads at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_under_a_lock_takes_no_lines_of_the_script() {
    let cluster = Cluster::start(1).await;
    let filler = format!("#{}\n", " a remark".repeat(200)).repeat(100);
    let script = cluster.folder.path().join("script");
    fs::write(&script, format!("lock deploy -- cat\n{filler}put after 1\n")).expect("the folder is ours");
    let input = File::open(&script).expect("it was just written");
    let output = cluster.cli_at(&cluster.endpoints()).arg("shell").stdin(input).output().expect("the shell starts");
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(!String::from_utf8_lossy(&output.stdout).contains("a remark"), "the command took a part of the script");
    assert!(cluster.cli(&["get", "after"]).status.success(), "the last line did not run");
}

#[tokio::test(flavor = "multi_thread")]
async fn at_a_terminal_tab_completes_and_interrupts_end_commands_only() {
    let cluster = Cluster::start(1).await;
    for (key, value) in [("color/blue", "sky"), ("color/green", "grass"), ("it is", "quoted")] {
        assert!(cluster.cli(&["put", key, value]).status.success());
    }
    let state = cluster.folder.path().join("state");
    let mut cli = cluster.cli_at(&cluster.endpoints());
    cli.arg("shell").env("XDG_STATE_HOME", &state);

    let mut terminal = Terminal::start(&cli);
    terminal.shows("raftkv> ");
    terminal.press("ge\t");
    terminal.shows("get ");
    terminal.press("col");
    terminal.press_until_it_shows("\t", "color/");
    // Tab has inserted the common prefix of both keys. The user has to type the next letter.
    terminal.press("g");
    terminal.press_until_it_shows("\t", "color/green");
    terminal.press("\r");
    terminal.shows("grass\r\n");
    terminal.press("get it");
    terminal.press_until_it_shows("\t", "'it is'");
    terminal.press("\r");
    terminal.shows("quoted\r\n");
    terminal.press("get missing\r");
    terminal.shows("key not found: missing");
    terminal.shows("exit code 3");
    terminal.press("get color/blue \\\r");
    terminal.press("--meta\r");
    terminal.shows("version: 1");
    terminal.shows("sky\r\n");
    terminal.press("txn\r");
    terminal.shows("txn> ");
    terminal.press("then {\r");
    terminal.shows("txn> ");
    terminal.press("\r");
    terminal.shows("txn> ");
    terminal.press("put never \"typed");
    terminal.press(CTRL_C);
    terminal.shows("raftkv> ");
    terminal.press("txn\r");
    terminal.shows("txn> ");
    terminal.press("then { put typed \"it's\" }\r");
    terminal.shows("txn> ");
    terminal.press("\r");
    terminal.shows("then\r\n");
    terminal.shows("raftkv> ");
    terminal.press(UP);
    terminal.shows("then { put typed");
    terminal.press("\r");
    terminal.shows("txn> ");
    terminal.press(CTRL_D);
    terminal.shows("then\r\n");
    terminal.press("get typed --meta\r");
    terminal.shows("version: 2");
    terminal.press("get never\r");
    terminal.shows("exit code 3");
    terminal.press("status --watch\r");
    terminal.shows("leader");
    terminal.press(CTRL_C);
    terminal.shows("interrupted");
    terminal.shows("exit code 130");
    terminal.shows("raftkv> ");
    terminal.press("a line that is given up");
    terminal.press(CTRL_C);
    terminal.shows("raftkv> ");
    terminal.press(" put secret value\r");
    terminal.shows("raftkv> ");
    terminal.press(CTRL_D);
    assert!(terminal.ended().success());

    let history = fs::read_to_string(state.join("raftkv/history")).expect("the shell kept a history");
    assert!(history.contains("status --watch") && !history.contains("secret"), "{history}");
    let mode = fs::metadata(state.join("raftkv/history")).expect("it was just read").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    let mut terminal = Terminal::start(&cli);
    terminal.shows("raftkv> ");
    terminal.press(UP);
    terminal.shows("status --watch");
    terminal.press(CTRL_C);
    terminal.shows("raftkv> ");
    terminal.press(CTRL_D);
    assert!(terminal.ended().success());

    cli.arg("--no-history");
    let mut terminal = Terminal::start(&cli);
    terminal.shows("raftkv> ");
    terminal.press("get color/blue\r");
    terminal.shows("sky\r\n");
    terminal.press("exit\r");
    assert!(terminal.ended().success());
    assert_eq!(fs::read_to_string(state.join("raftkv/history")).expect("it is still there"), history);
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_that_come_at_once_run_one_after_another() {
    let cluster = Cluster::start(1).await;
    let state = cluster.folder.path().join("state");
    let mut cli = cluster.cli_at(&cluster.endpoints());
    cli.arg("shell").env("XDG_STATE_HOME", &state);

    let mut terminal = Terminal::start(&cli);
    terminal.shows("raftkv> ");
    terminal.press("put a first\rget a\rtxn\rthen {\r    put b second\r}\r\rget b\rput c third");
    terminal.shows("first\r\n");
    terminal.shows("then\r\n");
    terminal.shows("second\r\n");
    terminal.press(" --prev\rget c\r");
    terminal.shows("third\r\n");

    // The terminal marks pasted text. The shell shows it without running it, and one Enter then
    // runs all of it.
    terminal.press(&pasted("put d fourth\rget d\rget missing\rtxn\rthen { put e \"fifth\tvalue\" }\r\rget 'e"));
    terminal.press("'\r");
    for shown in ["fourth\r\n", "exit code 3", "txn\r\n", "then\r\n", "raftkv> get 'e'", "fifth\tvalue\r\n", "raftkv> "]
    {
        terminal.shows(shown);
    }
    // A paste may end inside a transaction, and the next one may continue it.
    terminal.press(&pasted("get d\rtxn\rthen {"));
    terminal.press("\r");
    terminal.shows("fourth\r\n");
    terminal.shows("txn> ");
    terminal.press(&pasted("put f sixth\r}\r\rget f\r"));
    terminal.press("\r");
    terminal.shows("then\r\n");
    terminal.shows("sixth\r\n");
    // Ctrl-C interrupts the running command and discards the rest of the paste.
    terminal.shows("raftkv> ");
    for (command, shown) in
        [("watch a --from-rev 2", "first"), ("lock l -- sh -c 'echo held; exec sleep 60'", "held\r\n")]
    {
        terminal.press(&pasted(&format!("{command}\rput never 1\r")));
        terminal.press("\r");
        terminal.shows(shown);
        terminal.press(CTRL_C);
        terminal.shows("exit code 130");
        terminal.shows("raftkv> ");
        terminal.press("get never\r");
        terminal.shows("exit code 3");
        terminal.shows("raftkv> ");
    }
    terminal.press("exit\r");
    assert!(terminal.ended().success());

    let history = fs::read_to_string(state.join("raftkv/history")).expect("the shell kept a history");
    for entry in ["put a first", "put d fourth", "get d", "get 'e'", "get f"] {
        assert!(history.lines().any(|line| line == entry), "{entry} is missing in {history}");
    }
}

/// Returns the text with the marks that a terminal puts around a paste.
fn pasted(text: &str) -> String {
    format!("\x1b[200~{text}\x1b[201~")
}
