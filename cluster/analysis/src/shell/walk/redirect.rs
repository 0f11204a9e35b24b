//! Follows redirections: where a command's input comes from, and where its output goes.

use std::borrow::Cow;

use super::super::super::Effects;
use super::super::super::programs::{Flow, UNKNOWN, Word, changes, network};
use super::super::scope::Kind;
use super::super::tree::Redirect;
use super::{Walker, nothing};
use crate::Danger;
use crate::text::lists::starts_with_any;

/// Files below `/dev` that keep nothing, by their beginnings.
const SINKS: [&str; 5] = ["/dev/null", "/dev/std", "/dev/tty", "/dev/fd/", "/dev/pts/"];
/// Beginnings of the names of disks and of memory below `/dev`.
const DISKS: [&str; 12] = ["disk", "dm-", "hd", "kmem", "mapper/", "md", "mem", "mmcblk", "nvme", "rdisk", "sd", "vd"];

impl Walker<'_> {
    /// The input of a command: that of its surroundings, or what a redirection gives it instead.
    pub(super) fn input<'i>(&mut self, redirects: &[Redirect<'_>], input: &'i Flow) -> Cow<'i, Flow> {
        let mut taken = Cow::Borrowed(input);
        for redirect in redirects {
            if !self.found.charge_fuel(1 + redirect.descriptor.len() + redirect.target.source.len()) {
                break;
            }
            if redirect.operator.starts_with('<') {
                let (text, from) = self.marked(|walker| walker.joined(&redirect.target.parts, input));
                taken = Cow::Owned(match redirect.operator.starts_with("<<") {
                    true => Flow { text: Some(text), ..from },
                    false => self.opened(redirect, text, from),
                });
            } else if host(redirect.target.source).is_some() {
                // `sh >& /dev/tcp/HOST/PORT 0>&1` gets its commands from there.
                taken.to_mut().is_foreign = true;
            }
        }
        taken
    }

    /// Notes the host of `/dev/tcp/HOST/PORT`, also if only the shell will know it.
    fn connects(&mut self, host: &str) {
        if network::machine(host, self.found).is_none() {
            self.found.host(host);
        }
    }

    /// The content of a file or descriptor.
    fn opened(&mut self, redirect: &Redirect<'_>, path: String, from: Flow) -> Flow {
        let path = if redirect.operator == "<&" { format!("/dev/fd/{path}") } else { path };
        if let Some(host) = host(&path) {
            self.connects(host);
            let foreign = Flow { is_foreign: true, ..Flow::default() };
            self.define(Kind::File, &format!("/dev/fd/{}", redirect.descriptor), Vec::new(), &foreign, true);
            return foreign;
        }
        match self.written(&path, &from) {
            Some(content) => content,
            None if starts_with_any(&path, &SINKS) => from,
            None => self.as_program("cat", &path, &nothing()),
        }
    }

    /// Sends the output of a command where its redirections say. Returns what is left of it.
    pub(super) fn output(&mut self, redirects: &[Redirect<'_>], output: Flow) -> Flow {
        let mut left = None;
        for redirect in redirects.iter().filter(|redirect| redirect.operator.contains('>')) {
            let is_error = redirect.descriptor == "2";
            let output = if is_error { &nothing() } else { &output };
            let mut path = self.joined(&redirect.target.parts, output);
            if redirect.operator == ">&" && path.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
                path.insert_str(0, "/dev/fd/");
            }
            // `exec 3> FILE` opens what later goes to `>&3`.
            if redirect.descriptor.bytes().all(|byte| (b'3'..=b'9').contains(&byte)) && !redirect.descriptor.is_empty()
            {
                let name = opened_as(redirect.descriptor);
                self.define(Kind::File, &name, vec![Word::literal(&path)], &Flow::default(), true);
            }
            if path != "/dev/fd/1" {
                let is_empty = !is_error && output.text.as_ref().is_some_and(String::is_empty);
                self.write(&path, redirect.operator.contains(">>"), output);
                // `: > FILE` leaves nothing in it.
                if is_empty && redirect.operator == ">" && !starts_with_any(&path, &SINKS) {
                    self.as_program("truncate", &path, &nothing());
                }
                left = if is_error { left } else { Some(nothing()) };
            }
        }
        left.unwrap_or(output)
    }

    fn write(&mut self, path: &str, appends: bool, output: &Flow) {
        if !self.found.charge_fuel(output.bytes()) {
            return;
        }
        let opened = path.strip_prefix("/dev/fd/").and_then(|number| self.lookup(Kind::File, &opened_as(number), 0));
        let opened = opened.and_then(|(file, _)| Some(file.words.first()?.text.clone()));
        let path = opened.as_deref().filter(|path| !path.starts_with("/dev/fd/")).unwrap_or(path);
        if let Some(host) = host(path) {
            self.connects(host);
            self.found.does(Effects::SENDS);
            self.found.sends_datagrams |= path.starts_with("/dev/udp/");
            let danger = if output.is_secret { Danger::LeaksSecrets } else { Danger::SendsFiles };
            if output.is_secret || output.has_files {
                self.found.add_danger_for(danger, host, format_args!("sends files or secrets to {host}"));
            }
            return;
        }
        if starts_with_any(path, &SINKS) {
            return;
        }
        if path.strip_prefix("/dev/").is_some_and(|name| starts_with_any(name, &DISKS)) {
            self.found.danger(Danger::DestroysSystem, format_args!("writes over the disk {path}"));
        }
        let is_whole = !appends && output.text.as_ref().is_some_and(|text| !text.contains(UNKNOWN));
        changes::holds(
            &Word { text: path.to_owned(), is_pattern: path.contains(['*', '?']) },
            output,
            is_whole,
            self.found,
        );
        let old = if appends { self.written(path, &nothing()) } else { None };
        let mut new = old.unwrap_or_else(nothing);
        super::append(&mut new, output.clone());
        let name = self.found.resolve_path(path);
        self.define(Kind::File, &name, vec![Word::from(new.text_or_unknown())], &new, true);
    }

    /// The content of a file that this text has written, or of the input.
    pub(super) fn written(&mut self, path: &str, input: &Flow) -> Option<Flow> {
        if path == "/dev/stdin" {
            return Some(input.clone());
        }
        let path = self.found.resolve_path(path);
        let (file, _) = self.lookup(Kind::File, &path, 0)?;
        Some(Flow { text: file.words.first().map(|word| word.text.clone()), ..file.from })
    }

    /// Judges a redirection as the program that does the same: `< file` as `cat file`.
    fn as_program(&mut self, name: &str, path: &str, input: &Flow) -> Flow {
        let programs = self.found.programs.len();
        let words = [name, path].map(Word::from);
        let output = (self.run)(&words, input, self.depth, self.found);
        self.found.programs.truncate(programs);
        output
    }
}

/// Name under which the scope knows a file that is open for writing.
fn opened_as(descriptor: &str) -> String {
    format!(">&{descriptor}")
}

/// The host in `/dev/tcp/HOST/PORT`.
fn host(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("/dev/tcp/").or(path.strip_prefix("/dev/udp/"))?;
    rest.split('/').next()
}
