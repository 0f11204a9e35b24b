//! Analyses programs that manage a host's processes and scheduled jobs.

use super::args::Args;
use super::{Flow, Invocation, UNKNOWN, is_in};
use crate::Danger;
use crate::{Effects, Footprint};

/// Analyses `pgrep`. Its output is modelled as the process name instead of process ids, so that
/// `kill $(pgrep sshd)` is analysed like `pkill sshd`.
pub(super) fn pgrep(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    Flow { text: Some(call.last().to_owned()), names_things: true, ..Flow::default() }
}

/// Processes that are essential to a host.
const ESSENTIAL: &str = "init systemd launchd sshd cron crond auditd rsyslogd syslogd syslog-ng systemd-journald systemd-logind dbus-daemon \
    NetworkManager dockerd containerd kubelet etcd postgres mysqld mariadbd mongod nginx apache2 httpd named firewalld \
    redis-server memcached runc docker-proxy Xorg gdm sssd cupsd ntpd chronyd dhclient wpa_supplicant polkitd fail2ban \
    gdm3 lightdm sddm udevd systemd-udevd systemd-networkd systemd-resolved systemd-timesyncd acpid atd avahi-daemon \
    bluetoothd snapd smbd nmbd rpcbind dnsmasq postfix udisksd ModemManager clamd osqueryd falcon-sensor WindowServer";

/// Analyses `kill` and similar programs. Killing process 1 (init) or -1 (all processes) brings down
/// the system.
pub(super) fn kill(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    let is_all = call.name == "kill" && !call.says("-0 -l") && call.says("1") || call.name == "killall5";
    // `-1` means "all processes" only if it is not the first argument. In `kill -1 4711`, `-1` is
    // the signal number of SIGHUP, which asks the process to reload.
    let ends_with_all = call.name == "kill" && call.words.len() > 2 && call.last() == "-1";
    if is_all || ends_with_all {
        found.danger(Danger::DestroysSystem, "kills the init process or all processes");
    }
    if call.says("-0 -l -1 -HUP -SIGHUP -USR1") {
        return;
    }
    found.kills_unknown |= call.words.iter().any(|word| word.text.contains(UNKNOWN));
    if let Some(service) = call.rest().iter().find(|word| is_in(&word.text, ESSENTIAL)) {
        found.add_danger_for(Danger::StopsService, &service.text, format_args!("kills the service {}", service.text));
    }
}

/// Programs that print system information and are common in everyday work.
const DISCOVERY: &str = "getent hostname id ip ps ss uname uptime whoami";
/// Programs that print system information and are rare in everyday work.
const RARE_DISCOVERY: &str = "arp dscacheutil dscl groups ifconfig ioreg kextstat kldstat kmod last lsmod netstat \
    system_profiler users w who";

/// Reports an action that runs several programs to gather information about a host (MITRE ATT&CK
/// TA0007, Discovery).
pub fn detect_discovery(found: &mut Footprint) {
    let count = |names: &str| found.programs.iter().filter(|program| is_in(program, names)).count();
    let common = count(DISCOVERY);
    let rare = count(RARE_DISCOVERY);
    if rare >= 2 || common + rare >= 5 {
        found.add_danger_for(
            Danger::Reconnaissance,
            "",
            "runs several programs that enumerate the host's users, network or system",
        );
    }
}

/// Analyses `crontab FILE`, where `-` means standard input. Each line starts with five time fields
/// or with a name such as `@daily`, followed by the command.
pub(super) fn crontab(call: &Invocation<'_>, found: &mut Footprint) {
    let args = Args::new(call.words, "u");
    if args.has("l") {
        return;
    }
    found.does(Effects::WRITES);
    if args.has("r") {
        found.destroys(Danger::DeletesData, "deletes all scheduled commands of an account");
    }
    found.danger(Danger::InstallsPersistence, "changes the scheduled commands of an account");
    for line in call.input.text.iter().flat_map(|text| text.lines()).map(str::trim_start) {
        let fields = if line.starts_with('@') { 1 } else { 5 };
        let command = line.splitn(fields + 1, char::is_whitespace).nth(fields);
        command.map(|command| call.interprets(command, "sh", found));
    }
}
