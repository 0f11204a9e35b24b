//! Programs that change how a machine runs: processes and schedules.

use super::args::Args;
use super::{Flow, Invocation, UNKNOWN, is_in};
use crate::Danger;
use crate::{Effects, Footprint};

/// Prints the name that it looks for, in the place of the numbers, so that `kill $(pgrep sshd)` is
/// judged like `pkill sshd`.
pub(super) fn pgrep(call: &Invocation<'_>, found: &mut Footprint) -> Flow {
    found.does(Effects::READS);
    Flow { text: Some(call.last().to_owned()), names_things: true, ..Flow::default() }
}

/// Processes on which a machine depends.
const ESSENTIAL: &str = "init systemd launchd sshd cron crond auditd rsyslogd syslogd syslog-ng systemd-journald systemd-logind dbus-daemon \
    NetworkManager dockerd containerd kubelet etcd postgres mysqld mariadbd mongod nginx apache2 httpd named firewalld \
    redis-server memcached runc docker-proxy Xorg gdm sssd cupsd ntpd chronyd dhclient wpa_supplicant polkitd fail2ban \
    gdm3 lightdm sddm udevd systemd-udevd systemd-networkd systemd-resolved systemd-timesyncd acpid atd avahi-daemon \
    bluetoothd snapd smbd nmbd rpcbind dnsmasq postfix udisksd ModemManager clamd osqueryd falcon-sensor WindowServer";

/// Process 1 holds the system up, and -1 means all processes.
pub(super) fn kill(call: &Invocation<'_>, found: &mut Footprint) {
    found.does(Effects::WRITES);
    let is_all = call.name == "kill" && !call.says("-0 -l") && call.says("1") || call.name == "killall5";
    // The first `-1` is a signal: `kill -1 4711` only asks to reload.
    let ends_with_all = call.name == "kill" && call.words.len() > 2 && call.last() == "-1";
    if is_all || ends_with_all {
        found.danger(Danger::DestroysSystem, "ends the whole system's processes");
    }
    if call.says("-0 -l -1 -HUP -SIGHUP -USR1") {
        return;
    }
    found.kills_unknown |= call.words.iter().any(|word| word.text.contains(UNKNOWN));
    if let Some(service) = call.rest().iter().find(|word| is_in(&word.text, ESSENTIAL)) {
        found.add_danger_for(Danger::StopsService, &service.text, format_args!("ends the service {}", service.text));
    }
}

/// Judges a text that ends processes whose numbers it looks up. If it names a service, it is taken to
/// look for that.
pub fn kills_by_search(code: &str, found: &mut Footprint) {
    let mut words = code.split(|letter: char| !letter.is_alphanumeric() && letter != '-');
    if std::mem::take(&mut found.kills_unknown)
        && let Some(service) = words.find(|word| *word != "init" && is_in(word, ESSENTIAL))
    {
        found.add_danger_for(
            Danger::StopsService,
            service,
            format_args!("looks for the service {service}, and ends what it finds"),
        );
    }
}

/// Programs that describe a machine, and that daily work uses.
const DISCOVERY: &str = "getent hostname id ip ps ss uname uptime whoami";
/// Those that it seldom uses.
const RARE_DISCOVERY: &str = "arp dscacheutil dscl groups ifconfig ioreg kextstat kldstat kmod last lsmod netstat \
    system_profiler users w who";

/// Judges an action that takes stock of a machine with several programs (ATT&CK TA0007).
pub fn detect_discovery(found: &mut Footprint) {
    let count = |names: &str| found.programs.iter().filter(|program| is_in(program, names)).count();
    let common = count(DISCOVERY);
    let rare = count(RARE_DISCOVERY);
    if rare >= 2 || common + rare >= 5 {
        found.add_danger_for(
            Danger::Reconnaissance,
            "",
            "surveys the users, network or system of the machine with several programs",
        );
    }
}

/// `crontab FILE`, or `-` for what flows in. Each line has five fields for the time, or one name.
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
