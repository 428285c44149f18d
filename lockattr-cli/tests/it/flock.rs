//! The options of `flock`.

use crate::support::{User, exit_code, output_text, terminate};

fn run(user: &User, arguments: &str) -> (i32, String) {
    let output = user.lockattr(arguments).output().unwrap();
    (exit_code(output.status), output_text(&output))
}

#[test]
fn shared_holders_exclude_only_exclusive_ones() {
    let user = User::new();
    let reader = user.start_holder("-k k -s", "started; exec sleep 1000");
    for (options, code) in [
        ("-sn", 0),
        ("-x --shared --nb", 0),
        ("-xn", 1),
        ("-s -e -n", 1),
        ("-s --permits 2", 64),
        ("-s --min-hold 1m --skip-done", 64),
    ] {
        assert_eq!(run(&user, &format!("run -k k {options} --command true")).0, code, "{options}");
    }
    assert_eq!(run(&user, "acquire -k k -sn").0, 0);
    terminate(reader);
    let writer = user.start_holder("-k other --exclusive", "started; exec sleep 1000");
    assert_eq!(run(&user, "run -k other -sn -- true").0, 1);
    terminate(writer);
}

#[test]
fn a_rejected_option_names_its_equivalent() {
    let user = User::new();
    for (option, tip) in [
        ("-u", "lockattr release"),
        ("9", "lockattr acquire"),
        ("./backup.sh", "`--` before the command"),
        ("-no", "no equivalent"),
        ("--no-fork", "no equivalent"),
        ("/run/a.lock", "instead of a file"),
    ] {
        let (code, text) = run(&user, &format!("run -k k {option} -- true"));
        assert!(code == 64 && text.contains(tip), "{text}");
    }
}
