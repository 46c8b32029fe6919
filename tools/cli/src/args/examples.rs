//! The examples at the top of each command's help. They can be pasted into a shell and are at most 80 columns wide.

pub(crate) const PUT: &str = "\
Examples:
  raftkv put hello raftkv            create a key; exit code 4 if it exists
  raftkv put photo @photo.jpg        the value is a file
  date | raftkv put now -            the value is standard input
  raftkv put hex:00ff b64:AP8=       any bytes
  raftkv put seen yes --ttl 30s      the key expires after 30 seconds";

pub(crate) const UPDATE: &str = "\
Examples:
  raftkv update hello again          create a key, or replace its value
  raftkv update conf @app.toml       the value is a file
  raftkv update -o json hello again  for scripts
  raftkv update web/1 up --lease 40  the key expires with lease 40";

pub(crate) const GET: &str = "\
Examples:
  raftkv get hello                   exit code 3 if there is no such key
  raftkv get photo > photo.jpg       a pipe or a file gets exactly the bytes
  raftkv get -o json hello           with revisions, version and time to live
  raftkv get hello --at 42           the value at revision 42; needs history";

pub(crate) const EDIT: &str = "\
Examples:
  raftkv edit app/config.toml        exit code 4 if it has changed meanwhile
  EDITOR='code --wait' raftkv edit hello
                                     an editor with a window must wait
A missing key is created. A value without a final newline gets none. If the
text cannot be saved, the error names the file that still has it.";

pub(crate) const LS: &str = "\
Examples:
  raftkv ls                          the top level; a folder ends with a slash
  raftkv ls app/                     the keys and folders in app/
  raftkv ls -o json app/             one object per line, with key or folder";

pub(crate) const REMOVE: &str = "\
Examples:
  raftkv remove hello                exit code 3 if there is no such key
  raftkv remove hello --revision 42  exit code 4 if its revision is not 42
  raftkv remove --prefix tmp/ --dry-run
                                     count the keys that begin with tmp/
  raftkv remove --prefix tmp/        remove them all at one revision";

pub(crate) const HISTORY: &str = "\
Examples:
  raftkv history on                  keep the changes from now on
  raftkv history hello               who changed a key, when, and to what
  raftkv history log --removals      the revisions that removed keys
  raftkv history diff app/ --from 14:05
                                     what has changed since then
  raftkv get hello --at '10m ago'    also: scan --at, export --at
  raftkv history status              how far back the history reaches
  raftkv history compact 42          discard everything before revision 42";

pub(crate) const HISTORY_SHOW: &str = "\
Examples:
  raftkv history show hello          each value, with its time and author
  raftkv history show hello --limit 2
                                     the current and the previous value";

pub(crate) const HISTORY_LOG: &str = "\
Examples:
  raftkv history log                 the latest revisions
  raftkv history log app/ --since 14:05 --removals
                                     what was removed there since 14:05";

pub(crate) const HISTORY_DIFF: &str = "\
Examples:
  raftkv history diff app/ --from '10m ago'
  raftkv history diff app/ --from 56 --to 57
                                     what revision 57 did there";

pub(crate) const HISTORY_STATUS: &str = "\
Examples:
  raftkv history status              the oldest revision, and the size";

pub(crate) const HISTORY_ON: &str = "\
Examples:
  raftkv history on                  keep the changes from now on";

pub(crate) const HISTORY_OFF: &str = "\
Examples:
  raftkv history off                 discard the history; the keys stay";

pub(crate) const HISTORY_COMPACT: &str = "\
Examples:
  raftkv history compact 42          discard everything before revision 42
  raftkv history compact --all       forget a secret that was removed";

pub(crate) const UNDO: &str = "\
Examples:
  raftkv undo 63                     revert a revision from `history log`
  raftkv undo 63 --key app/port      revert only its change of one key
  raftkv undo --prefix app/ --to 14:05
                                     make the prefix what it was then
  raftkv undo --prefix app/ --from backup.snap
                                     make it what it is in a backup
  raftkv undo --namespace shop       bring back a Kubernetes namespace
It shows what it would do, and asks. Repeat it to continue after an error.";

pub(crate) const TTL: &str = "\
Examples:
  raftkv ttl hello                   show the remaining time to live
  raftkv ttl hello 5m                expire in five minutes
  raftkv ttl hello none              never expire";

pub(crate) const TRANSACTION: &str = "\
Examples:
  raftkv transaction move.json       exit code 3: no such key; 4: it exists, or
                                     a condition of a step failed
  echo '{\"then\":[{\"op\":\"get\",\"key\":\"a\"}]}' | raftkv transaction -o json
Format:
  {\"if\":   [{\"key\":\"a\",\"exists\":true}, {\"key\":\"b\",\"revision\":42}],
   \"then\": [{\"op\":\"update\",\"key\":\"a\",\"value\":\"1\",\"ttl\":\"30s\"},
            {\"op\":\"remove\",\"key\":\"b\"}],
   \"else\": [{\"op\":\"get\",\"key\":\"b\"}]}
Conditions: exists, revision, create_revision, version, value or lease.
  They test equality unless \"is\" is \"!=\", \"<\", \"<=\", \">\" or \">=\".
Steps: get, put, update, remove, cas (revision), increment (by), keep (only
  changes the expiry). \"ttl\" or \"lease\" sets when the key expires;
  \"optional\":true continues if the step is refused.
Ranges: the steps scan (limit, at, keys_only, count_only) and remove_range, and
  any condition, can have \"prefix\", or \"from\" and \"to\", instead of \"key\".
A step with its own \"if\", \"then\" or \"else\" is a nested transaction.";

pub(crate) const WATCH: &str = "\
Examples:
  raftkv watch                       every change of any key, from now on
  raftkv watch app/ --current        start with the existing keys under app/
  raftkv watch app/port --exact      this key, but not app/ports
  raftkv watch app/ -- ./reload.sh   run once, and again after changes
  raftkv watch -o json --from 42     the changes after revision 42
Output: + KEY VALUE for a write, - KEY for a removal. If a node fails, the watch
moves to another. If it may have missed changes, it prints reset and all keys.";

pub(crate) const LOCK: &str = "\
Examples:
  raftkv lock backup -- ./backup.sh  run the command while holding the lock
  raftkv lock backup --wait 30s -- ./backup.sh
                                     exit code 4 if not acquired within 30 s
  raftkv lock list                   who holds and who waits for each lock
RAFTKV_LOCK_TOKEN gives the command a fencing token that grows with each holder.
A protected resource should reject tokens lower than the highest it has seen.";

pub(crate) const ELECT: &str = "\
Examples:
  raftkv elect main 10.0.0.7:80 -- ./main.sh
                                     run the command while elected
  raftkv elect main                  show the leader; exit code 3 if none
  raftkv elect main --follow         show the leader whenever it changes";

pub(crate) const LEASE: &str = "\
Examples:
  id=$(raftkv lease open --ttl 30s)
  raftkv put web/1 10.0.0.7:80 --lease $id
  raftkv lease keep $id              renew it before the 30 seconds have passed
  raftkv lease keep $id --until-stopped
                                     renew it until Ctrl-C
  raftkv lease close $id             also removes web/1
  raftkv lease list                  each lease with its user, host and keys";

pub(crate) const CAS: &str = "\
Examples:
  raftkv cas lock 0 me               take a lock; exit code 4 if it is taken
  raftkv cas conf 42 @app.toml       replace what was read at revision 42
  raftkv get -o json conf            shows the revision";

pub(crate) const INCREMENT: &str = "\
Examples:
  raftkv increment hits              add 1, and show the sum
  raftkv increment stock -5          exit code 4 if the value is not a number or
                                     the sum does not fit 64 bits
  raftkv increment -o json hits      sum_text is exact where sum is rounded (jq)";

pub(crate) const BATCH: &str = "\
Examples:
  raftkv batch orders.jsonl          all lines or none; an error names the line
                                     exit code 3: no such key; 4: it exists, or
                                     a condition failed
  echo '{\"op\":\"increment\",\"key\":\"hits\",\"by\":2}' | raftkv batch
At most 128 lines; total size at most that of one maximum key and value:
  {\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"}       create; \"update\" also replaces
  {\"op\":\"remove\",\"key\":\"b\"}
  {\"op\":\"cas\",\"key\":\"c\",\"revision\":42,\"value\":\"2\"}
  {\"op\":\"increment\",\"key\":\"d\",\"by\":-1}";

pub(crate) const OUTCOME: &str = "\
Examples:
  raftkv outcome 40/7@aa858ae79bc4aaee
                                     the number shown in the error
                                     exit code 0: executed; 5: never executed
                                     and never will be; 6: unknown";

pub(crate) const EXPLAIN: &str = "\
Examples:
  raftkv explain put hello raftkv    microseconds per stage and per node
  raftkv explain get hello           where a read waits
  raftkv explain update -o json hello again";

pub(crate) const SCAN: &str = "\
Examples:
  raftkv scan                        all keys with their values
  raftkv scan users/                 only keys that begin with users/
  raftkv scan --from b --to d        from b (inclusive) to d (exclusive)
  raftkv scan users/ --count         count the keys
  raftkv scan --keys-only --limit 9";

pub(crate) const IMPORT: &str = "\
Examples:
  raftkv import keys.jsonl           lines like {\"key\":\"a\",\"value\":\"1\"};
                                     replaces existing keys
  raftkv import --create keys.jsonl  leaves existing keys alone, and exits with
                                     4 if there were any
  raftkv import settings.csv         a table with the header key,value
  raftkv export | raftkv --endpoints 127.0.0.1:7600 import --leased skip -";

pub(crate) const EXPORT: &str = "\
Examples:
  raftkv export > keys.jsonl         all keys, as of a single revision
  raftkv export users/               only keys that begin with users/
  raftkv --endpoints 127.0.0.1:7410 export --local
                                     this node's local state, possibly stale";

pub(crate) const STATUS: &str = "\
Examples:
  raftkv status                      any problems, and one line per node
                                     exit code 9 if something is wrong, 5 if no
                                     node answers
  raftkv status --watch              every second; --watch=250ms, --watch=1m
  raftkv status -o json              with counters, versions and problems
  raftkv status --local              one node: exit code 0 if it answers
  raftkv status --config raftkv.toml the cluster in this settings file
  raftkv --endpoints 127.0.0.1:7600 status";

pub(crate) const VERIFY: &str = "\
Examples:
  raftkv verify                      exit code 9 if a node differs or cannot be
                                     compared, 5 if no node answers
  raftkv verify -o json              for scripts
  raftkv verify --timeout 30s        for nodes that are catching up";

pub(crate) const MEMBER: &str = "\
Examples:
  raftkv member list                 all nodes, and how many more may fail
  raftkv member lead 1               make node 1 the leader
  raftkv member lead                 make any other node the leader
  raftkv member add 3                admit node 3, which runs with --join
  raftkv member replace 2            admit node 2's new data directory
  raftkv member remove 4 --dry-run   show the effect without removing it";

pub(crate) const UPGRADE: &str = "\
Examples:
  raftkv upgrade finish --dry-run    check that all nodes are upgraded
  raftkv upgrade finish              raise the feature level now
Without this command, the level rises three days after the upgrade.";

pub(crate) const WITNESS: &str = "\
Examples:
  raftkv witness set s3://example/pair    test the bucket, and use it
  raftkv witness claim                    start one node without the other
  raftkv witness remove                   stop using the bucket
The setting `witness` does the first by itself. Each node needs its own
credentials: see witness-credentials in `serve --help`.";

pub(crate) const LOG: &str = "\
Examples:
  raftkv log level                         show each node's levels
  raftkv log level debug                   all modules of all nodes
  raftkv log level raft=debug --node 1     one module of one node
  raftkv log level --reset                 back to the `log` setting
Changes apply until the node restarts or reloads a changed `log` on SIGHUP.";

pub(crate) const USER: &str = "\
Examples:
  raftkv user add app1               prompts for the password
  raftkv user grant app1 read,write app1/
  raftkv --user app1 user whoami     show app1's permissions
  raftkv user list

Every client has the permissions of `default`, initially all. To restrict them:
  raftkv user add root
  raftkv user grant root admin ''
  raftkv user revoke default read,write ''";

pub(crate) const GRANT_ROLE: &str = "\
Examples:
  raftkv user grant-role app1 web";

pub(crate) const REVOKE_ROLE: &str = "\
Examples:
  raftkv user revoke-role app1 web";

pub(crate) const ROLE: &str = "\
Examples:
  raftkv role add web
  raftkv role grant web read,write sessions/
  raftkv role grant web read --key flags
  raftkv role grant web read --from shard/0 --to shard/8
  raftkv user grant-role app1 web
  raftkv role revoke web read --key flags
  raftkv role remove web
  raftkv role list";

pub(crate) const USER_PASSWORD: &str = "\
Examples:
  raftkv user add app1               prompts for the password
  raftkv user add app2 --new-password-file app2.password
  raftkv user add app3 --no-password
                                     app3 authenticates with a certificate
  raftkv --endpoints unix:/var/lib/raftkv/node-0 user password root
                                     reset a password, on the leader's machine";

pub(crate) const CERTIFICATE: &str = "\
Examples:
  raftkv certificate new-authority   ca.crt and ca.key
  raftkv certificate new db1 --node --host 10.0.0.1
                                     db1.crt and db1.key, for a node
  raftkv certificate new app1        for the user app1
  raftkv certificate new app1 --force --days 90
                                     renew the certificate
  raftkv certificate revoke app1.crt
                                     lock out whoever has its key";

pub(crate) const DEV: &str = "\
Examples:
  raftkv dev                         three nodes; Ctrl-C stops them
  raftkv dev start                   the same in the background
  raftkv dev --tls                   with TLS and generated certificates
  raftkv dev kill 0                  kill -9 of a node
  raftkv dev restart 0               start it again
  raftkv dev wipe                    stop all nodes and remove their data
  raftkv dev start --nodes 5 --dir five --base-port 7600
  raftkv dev start --base-port 0 -o json
                                     choose free ports, and print them";

pub(crate) const COMPLETION: &str = "\
Examples:
  source <(raftkv completion bash)
  raftkv completion zsh > ~/.zfunc/_raftkv
  raftkv completion fish > ~/.config/fish/completions/raftkv.fish";

pub(crate) const MAN: &str = "\
Examples:
  raftkv man ~/.local/share/man/man1    then: man raftkv, man raftkv-serve";

/// Examples for subcommands that have no example in their parent command's help.
const OF_SUBCOMMANDS: &str = "\
Examples:
  raftkv bench calibrate             compare the load generator with other tools
  raftkv bench edges                 extreme loads, each on a new cluster
  raftkv bench expiry                expiry delay when many keys expire at once
  raftkv bench failover              how long writes pause when a leader is lost
  raftkv bench sessions              the effect of many leases on writes
  raftkv bench watch                 changes delivered to watchers per second
  raftkv dev status                  one line per node of the local cluster
  raftkv dev stop                    stop all nodes, and keep their data
  raftkv explain remove hello        microseconds per stage and per node
  raftkv member check --ids-below 3  fail if node 3 or higher is a member
  raftkv member move 2 --client db4:7400 --peer db4:7401
                                     node 2 has moved to another machine
  raftkv member promote 3            make learner 3 a voter
  raftkv user remove app1            app1 can no longer log in";

/// Selects the examples for the subcommand `words` from those of its parent command and [`OF_SUBCOMMANDS`].
pub(crate) fn of_subcommand(words: &str, of_group: &str) -> String {
    let (mut own, mut is_its) = ("Examples:".to_owned(), false);
    for line in of_group.lines().chain(OF_SUBCOMMANDS.lines()) {
        // A further indented line continues the example above it.
        if !line.starts_with("   ") {
            is_its = line.starts_with("  ") && format!("{line} ").contains(&format!(" {words} "));
        }
        if is_its {
            own.extend(["\n", line]);
        }
    }
    own
}

pub(crate) const USAGE: &str = "\
Examples:
  raftkv usage                       keys and bytes by the first part of a name
  raftkv usage /registry/ --depth 2  by the two parts after this prefix
Sizes are those of keys plus values. The nodes need more memory than that.";

pub(crate) const TOP: &str = "\
Examples:
  raftkv top                         redraws every second; Ctrl-C ends it
  raftkv top --once                  one report, as in a pipe
  raftkv top --slow                  the last slow requests, and why they were
  raftkv top -o json | jq .keys      for scripts";

pub(crate) const CLIENTS: &str = "\
Examples:
  raftkv clients                     exit code 9 if a node does not answer
  raftkv clients -o json | jq '.clients[] | select(.tls | not)'
                                     who would be locked out by requiring TLS
  raftkv clients limit user=app requests=100
                                     slow a client that floods
  raftkv clients close address=10.0.0.7";

pub(crate) const CLIENTS_CLOSE: &str = "\
Examples:
  raftkv clients close user=app      on all nodes; the clients may reconnect
  raftkv clients close user=app address=10.0.0.7
  raftkv clients close id=1-96       `raftkv clients --each` lists the ids";

pub(crate) const CLIENTS_LIMIT: &str = "\
Examples:
  raftkv clients limit user=app requests=100
  raftkv clients limit address=10.0.0.7 bytes=1MiB
  raftkv clients limit 'address=*' requests=5000
                                     each address that has no limit of its own
  raftkv clients limit user=app unlimited
  raftkv clients limit               show the limits of each node";

pub(crate) const DOCTOR: &str = "\
Examples:
  raftkv doctor                      check all nodes; exit code 9 for a problem
  raftkv doctor --dir /var/lib       check this machine before installing";
