//! The command lines, exit codes and JSON fields that scripts rely on. Edit a row only for a change that has an upgrade
//! step in the changelog.

use serde_json::Value;

use crate::support::{User, exit_code, output_text, terminate};

/// A shell command, its exit code, and the fields of the JSON on its last line as `path:type`.
type Row = (&'static str, i32, &'static str);

const RECORD_FIELDS: &str = "key:string state:string holders/0/host:string holders/0/pid:number holders/0/label:string \
                      permits:null held_ms:number expires_in_ms:number token:number";

/// The rows run in order on one store, in which the key `held` is held.
const COMMANDS: &[Row] = &[
    ("lockattr -V && lockattr --version && lockattr -h && lockattr run --help", 0, ""),
    ("lockattr run -k a -k b -n -E 3 -v -c 'test \"$LOCKATTR_TOKEN\" && test \"$LOCKATTR_HELD\"'", 0, ""),
    ("lockattr run --key a --nonblock --conflict-exit-code 3 --verbose -- printenv LOCKATTR_KEY", 0, ""),
    (
        "lockattr run -k a -w 0.5 --expires '1m 30s' --lock-delay 500ms --label x --kill-after 2 -- true",
        0,
        "",
    ),
    (
        "lockattr run -k a --wait forever --on-lost warn -- true && lockattr run -k a --on-lost kill -- true",
        0,
        "",
    ),
    ("lockattr run -k kept --min-hold 1h -- true && lockattr run -k kept -n -- true", 1, ""),
    ("lockattr run -k daily --once-per 1d --window-offset 12h -- true", 0, ""),
    ("lockattr run -k pool --permits 2 -- lockattr show pool --json", 0, "state:string permits:number"),
    ("lockattr --url sqlite:other.db --prefix p: run -k held -n -- true", 0, ""),
    ("LOCKATTR_URL=sqlite:other.db lockattr run -k held -n -- true", 0, ""),
    ("LOCKATTR_PREFIX=p: lockattr run -k held -n -- true", 0, ""),
    ("lockattr run -k a -c 'exit 7'", 7, ""),
    ("lockattr run -k held -n -E 0 -- false", 0, ""),
    ("lockattr run -k a", 64, ""),
    ("lockattr run -k a -c 'lockattr break a --token $LOCKATTR_TOKEN'", 75, ""),
    ("lockattr run -k a -- /", 126, ""),
    ("lockattr run -k a -- ./missing", 127, ""),
    (
        "lockattr run -k a --json -c 'kill -9 $$'",
        137,
        "outcome:string code:number signal:number keys/0:string tokens/0:number waited_ms:number held_ms:number",
    ),
    (
        "lockattr run -k held -n --json -- true",
        1,
        "holder/host:string holder/pid:number holder/label:string message:string held_ms:null signal:null",
    ),
    ("lockattr show held --json", 0, RECORD_FIELDS),
    ("lockattr list he --json | sed 's/^.//; s/.$//'", 0, RECORD_FIELDS),
    ("lockattr list && lockattr show held && lockattr watch --help && lockattr migrate --help", 0, ""),
    (
        "lockattr run -k b -c 'lockattr --json break b --token $LOCKATTR_TOKEN >out' 2>/dev/null; cat out",
        0,
        "ended:bool holders/0/pid:number may_run_ms:number",
    ),
    (
        "lockattr doctor --json",
        0,
        "store:string connect_ms:number round_trip_ms:number lock_ms:number level:string findings:array",
    ),
    #[cfg(feature = "postgres")]
    ("lockattr --url postgres://127.0.0.1:1/app migrate --print", 0, ""),
    ("lockattr completions bash && lockattr completions zsh && lockattr man && lockattr man run", 0, ""),
    (
        "lockattr acquire -k seats -w 1 -E 3 -v --expires 1m --lock-delay 1 --permits 2 --label x --json",
        0,
        "ticket:string key:string token:number",
    ),
    ("lockattr acquire --key held --nonblock --verbose --conflict-exit-code 3", 3, ""),
    ("lockattr acquire -k held -n", 1, ""),
    ("lockattr acquire -k b --wait 1 >ticket", 0, ""),
    (
        "LOCKATTR_TICKET=$(cat ticket) lockattr renew --json",
        0,
        "key:string token:number expires_in_ms:number",
    ),
    ("LOCKATTR_TICKET=$(cat ticket) lockattr release --json", 0, "key:string token:number"),
    ("LOCKATTR_TICKET=$(cat ticket) lockattr release", 75, ""),
    ("lockattr run -k c --once-per 366d -- true && lockattr reopen c --json", 0, "reopened:bool reason:null"),
    ("lockattr reopen c --json", 1, "reopened:bool reason:string"),
    (
        "lockattr doctor --json",
        0,
        "location:string prefix:string checks/0/name:string checks/0/outcome:string checks/0/reason:null",
    ),
    ("lockattr run -k a --timeout 1 --expires 10s -- true", 0, ""),
    (
        "LOCKATTR_TICKET=$(lockattr acquire -k a --timeout 1 --expires 10s) lockattr release --timeout 0",
        0,
        "",
    ),
    ("lockattr run -k nightly --once-per '30 2 * * *' --time-zone Europe/Berlin -- true", 0, ""),
    ("lockattr run -k job --once-per 366d --rerun-failed -c 'exit 7'", 7, ""),
    ("lockattr run -k job --once-per 366d --rerun-failed -- true", 0, ""),
    ("lockattr run -k job --once-per 366d --rerun-failed -n -E 3 -- true", 3, ""),
    ("lockattr run -k a --takeover-dir leases -- true && lockattr run -k a --no-takeover -- true", 0, ""),
    ("lockattr run -k a --max-hold 0.1 -- sleep 1000", 75, ""),
    ("lockattr run -k a --kill-after 0.1 -c 'tail -f /dev/null &'", 75, ""),
    (
        "lockattr run -k yearly --once-per @yearly --catch-up --rerun-failed --json -- true",
        0,
        "success_recorded:bool",
    ),
    ("lockattr run -k yearly --once-per @yearly --catch-up --skip-done --json -- false", 0, "done:bool"),
    (
        "lockattr list --recent 1h && lockattr show yearly --succeeded-within 1h --json",
        0,
        "last_run/outcome:string last_run/holder/pid:number last_run/started_at:string last_run/age_ms:number",
    ),
    ("lockattr run -k a --wait-for-children --json -- true", 0, "children_terminated:bool"),
    ("lockattr run -k a -s --nb --command true && lockattr run -k a -x -- true", 0, ""),
    ("lockattr run -k a --shared -- true && lockattr run -k a --exclusive -- true", 0, ""),
    (
        "lockattr list --waiting && lockattr show held --json",
        0,
        "waiting:number waiting_is_lower_bound:bool waiters:array holders/0/held_ms:number holders/0/token:number",
    ),
    ("lockattr run -k a --permits 2 -c 'lockattr break a --holder $LOCKATTR_TOKEN'", 75, ""),
];

fn type_of(value: Option<&Value>) -> &'static str {
    match value {
        None => "missing",
        Some(Value::Null) => "null",
        Some(Value::Bool(_)) => "bool",
        Some(Value::Number(_)) => "number",
        Some(Value::String(_)) => "string",
        Some(Value::Array(_)) => "array",
        Some(Value::Object(_)) => "object",
    }
}

#[test]
fn commands_have_their_exit_codes_and_json_fields() {
    let user = User::new();
    let holder = user.start_holder("-k held", "started; exec sleep 1000");
    for &(command, expected, fields) in COMMANDS {
        let output = user.command("sh").args(["-c", &format!("exec 2>&1; {command}")]).output().unwrap();
        let printed = output_text(&output);
        assert_eq!(exit_code(output.status), expected, "{command}: {printed}");
        for (path, expected) in fields.split_whitespace().map(|field| field.split_once(':').unwrap()) {
            let json: Value = serde_json::from_str(printed.lines().last().unwrap()).expect(command);
            assert_eq!(type_of(json.pointer(&format!("/{path}"))), expected, "{path} of `{command}`: {json}");
        }
    }
    terminate(holder);
}
