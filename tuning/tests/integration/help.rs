//! Tests the examples of `--help`.

use std::process::{Command, Output};

fn help<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Output {
    Command::new(env!("CARGO_BIN_EXE_pinion-tune")).args(arguments).arg("--help").output().unwrap()
}

#[test]
fn each_command_has_examples_with_flags_that_exist() {
    for command in ["", "probe", "plan", "draw", "apply", "compare", "disk", "jitter"] {
        let page = String::from_utf8(help(command.split_whitespace()).stdout).unwrap();
        let (_, examples) = page.split_once("\nExamples:\n").expect(command);
        assert!(examples.contains(&format!("pinion-tune {command}")), "{page}");
        for (_, line) in examples.lines().filter_map(|line| line.split_once("pinion-tune ")) {
            // With --help last, clap checks the flags before it and runs nothing.
            let output = help(line.split_whitespace().take_while(|word| !["#", ">", "--"].contains(word)));
            assert!(output.status.success(), "{line}: {output:?}");
        }
    }
}
