//! Analyses redirections to determine where a command's input comes from and where its output goes.

use std::borrow::Cow;

use super::super::super::programs::{Flow, UNKNOWN, Word, file_access, losses, network};
use super::super::scope::DefinitionKind;
use super::super::tree::Redirect;
use super::{Mode, Walker, empty_output};
use crate::Danger;
use crate::hosts::Host;
use crate::text::lists::starts_with_any;

/// Path prefixes of the devices in `/dev` that do not store data.
const SINK_DEVICES: [&str; 5] = ["/dev/null", "/dev/std", "/dev/tty", "/dev/fd/", "/dev/pts/"];
/// Name prefixes of the disk and memory devices in `/dev`.
const DISK_DEVICES: [&str; 12] =
    ["disk", "dm-", "hd", "kmem", "mapper/", "md", "mem", "mmcblk", "nvme", "rdisk", "sd", "vd"];

impl Walker<'_> {
    /// Returns a command's standard input, which is the inherited `input` unless a redirection
    /// replaces it.
    pub(super) fn redirected_input<'i>(&mut self, redirects: &[Redirect<'_>], input: &'i Flow) -> Cow<'i, Flow> {
        let mut redirected_input = Cow::Borrowed(input);
        for redirect in redirects {
            if !self.footprint.charge_fuel(1 + redirect.descriptor.len() + redirect.target.source.len()) {
                break;
            }
            if redirect.operator.starts_with('<') {
                let (text, flags) =
                    self.with_word_flags(|walker| walker.expand_to_string(&redirect.target.parts, input));
                redirected_input = Cow::Owned(if redirect.operator.starts_with("<<") {
                    Flow { text: Some(text), ..flags }
                } else {
                    self.open_input(redirect, text, flags)
                });
            } else if socket_host(redirect.target.source).is_some() {
                // `sh >& /dev/tcp/HOST/PORT 0>&1` also reads its commands from the remote host.
                self.footprint.reads_socket = true;
                redirected_input.to_mut().is_from_network = true;
                // A socket is readable through every descriptor that writes to it, as in `<&1`.
                let is_numbered = redirect.descriptor.parse::<u16>().is_ok();
                let descriptors = if is_numbered { vec![redirect.descriptor] } else { vec!["1", "2"] };
                let network_flow = Flow { is_from_network: true, ..Flow::default() };
                for descriptor in descriptors {
                    self.define(
                        DefinitionKind::File,
                        &format!("/dev/fd/{descriptor}"),
                        Vec::new(),
                        &network_flow,
                        true,
                    );
                }
            }
        }
        redirected_input
    }

    /// Records the host in `/dev/tcp/HOST/PORT`, even if the host is only known at run time.
    fn record_connection(&mut self, name: &str) -> Option<Host> {
        let host = network::record_host(name, self.footprint);
        if host.is_none() {
            self.footprint.add_host(name);
        }
        host
    }

    /// Returns the content of the file or descriptor that an input redirection opens.
    fn open_input(&mut self, redirect: &Redirect<'_>, path: String, flags: Flow) -> Flow {
        let path = self.redirect_path(&redirect.target.parts, path);
        let path = if redirect.operator == "<&" { format!("/dev/fd/{path}") } else { path };
        if let Some(host) = socket_host(&path) {
            self.record_connection(host);
            self.footprint.reads_socket = true;
            let network_flow = Flow { is_from_network: true, ..Flow::default() };
            self.define(
                DefinitionKind::File,
                &format!("/dev/fd/{}", redirect.descriptor),
                Vec::new(),
                &network_flow,
                true,
            );
            return network_flow;
        }
        match self.written_content(&path, &flags) {
            Some(content) => content,
            None if starts_with_any(&path, &SINK_DEVICES) => flags,
            None => self.analyse_as_program("cat", &path, &empty_output()),
        }
    }

    /// Applies a command's output redirections and returns the output that is not redirected.
    pub(super) fn apply_output_redirects(&mut self, redirects: &[Redirect<'_>], output: Flow) -> Flow {
        let mut unredirected = None;
        for redirect in redirects.iter().filter(|redirect| redirect.operator.contains('>')) {
            let is_stderr = redirect.descriptor == "2";
            let output = if is_stderr { &empty_output() } else { &output };
            let text = self.expand_to_string(&redirect.target.parts, output);
            let mut path = self.redirect_path(&redirect.target.parts, text);
            if redirect.operator == ">&" && path.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
                path.insert_str(0, "/dev/fd/");
            }

            // `exec 3> FILE` opens the file that a later `>&3` writes to.
            if redirect.descriptor.bytes().all(|byte| (b'3'..=b'9').contains(&byte)) && !redirect.descriptor.is_empty()
            {
                let name = descriptor_key(redirect.descriptor);
                self.define(DefinitionKind::File, &name, vec![Word::literal(&path)], &Flow::default(), true);
            }

            if path != "/dev/fd/1" {
                let is_empty = !is_stderr && output.text.as_ref().is_some_and(String::is_empty);
                self.write_to_path(&path, redirect.operator.contains(">>"), output);
                // `: > FILE` truncates the file.
                if is_empty
                    && redirect.operator == ">"
                    && !starts_with_any(&path, &SINK_DEVICES)
                    && socket_host(&path).is_none()
                {
                    self.analyse_as_program("truncate", &path, &empty_output());
                }
                if !is_stderr {
                    unredirected = Some(empty_output());
                }
            }
        }
        unredirected.unwrap_or(output)
    }

    /// Analyses a redirection of `output` to a file, descriptor, socket or device.
    fn write_to_path(&mut self, path: &str, appends: bool, output: &Flow) {
        if !self.footprint.charge_fuel(output.text_bytes()) {
            return;
        }

        // A descriptor that was opened earlier stands for its file.
        let descriptor_target = path
            .strip_prefix("/dev/fd/")
            .and_then(|number| self.lookup(DefinitionKind::File, &descriptor_key(number), 0));
        let descriptor_target = descriptor_target.and_then(|(file, _)| Some(file.words.first()?.text.clone()));
        let path = descriptor_target.as_deref().filter(|path| !path.starts_with("/dev/fd/")).unwrap_or(path);
        if let Some(host) = socket_host(path) {
            let host = self.record_connection(host);
            return network::analyse_socket_send(output, host.as_ref(), self.footprint);
        }
        if starts_with_any(path, &SINK_DEVICES) {
            // The agent reads the standard error and the terminal too.
            if matches!(path, "/dev/fd/2" | "/dev/stderr" | "/dev/stdout" | "/dev/tty") {
                file_access::check_agent_output(output, self.footprint);
            }
            return;
        }
        if path.strip_prefix("/dev/").is_some_and(|name| starts_with_any(name, &DISK_DEVICES)) {
            self.footprint.add_danger(Danger::DestroysSystem, format_args!("overwrites the disk {path}"));
        }

        let replaces_content = !appends && output.text.as_ref().is_some_and(|text| !text.contains(UNKNOWN));
        let file = Word { text: path.into(), is_pattern: path.contains(['*', '?']) };
        if appends {
            file_access::append_data(&file, output, self.footprint);
        } else {
            losses::check_output_overwrite(&file, output, self.footprint);
            file_access::write_content(&file, output, replaces_content, self.footprint);
        }

        // Remember the content, in case the script later runs or reads the file.
        let old = if appends { self.written_content(path, &empty_output()) } else { None };
        let mut new = old.unwrap_or_else(empty_output);
        super::append_output(&mut new, output.clone());
        let name = self.footprint.resolve_path(path);
        self.define(DefinitionKind::File, &name, vec![Word::from(new.text_or_unknown())], &new, true);
    }

    /// Returns the content of a file if this script has written it. For `/dev/stdin`, returns
    /// `input`.
    pub(super) fn written_content(&mut self, path: &str, input: &Flow) -> Option<Flow> {
        if path == "/dev/stdin" {
            return Some(input.clone());
        }
        let path = self.footprint.resolve_path(path);
        let (file, _) = self.lookup(DefinitionKind::File, &path, 0)?;
        Some(Flow { text: file.words.first().map(|word| word.text.to_string()), ..file.flags })
    }

    /// Analyses a redirection as the equivalent program. For example, `< file` is analysed as
    /// `cat file`.
    fn analyse_as_program(&mut self, name: &str, path: &str, input: &Flow) -> Flow {
        if self.mode == Mode::OuterCommands {
            return Flow::default();
        }
        let program_count = self.footprint.programs.len();
        let words = [name, path].map(Word::from);
        let commands = std::mem::take(&mut self.footprint.reach.commands);
        let output = (self.analyse_program)(&words, input, self.depth, self.footprint);
        self.footprint.programs.truncate(program_count);
        self.footprint.reach.commands = commands;
        output
    }
}

/// Returns the name of the scope entry that records which file `descriptor` writes to.
fn descriptor_key(descriptor: &str) -> String {
    format!(">&{descriptor}")
}

/// Returns the host in a `/dev/tcp/HOST/PORT` or `/dev/udp/HOST/PORT` path.
fn socket_host(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("/dev/tcp/").or(path.strip_prefix("/dev/udp/"))?;
    rest.split('/').next()
}
