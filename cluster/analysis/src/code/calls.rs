//! Functions that matter, in the libraries of common languages.

/// Says what a function does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// Deletes the file that it gets, or belongs to.
    Deletes,
    /// Deletes a directory with all it has.
    DeletesAll,
    /// Runs a program, given as words or as a text for a shell.
    Runs,
    /// Runs code of its own language.
    Evaluates,
    /// Returns a module by its name.
    Imports,
    /// Returns a member by its name.
    Member,
    /// Asks or feeds another machine by URL.
    Requests,
    /// Opens a connection.
    Connects,
    /// Sends what it gets over a connection, as mail or into a store.
    Sends,
    /// Returns the content of a file.
    Reads,
    /// Returns the names in a directory.
    Lists,
    /// Records keys, the screen, the clipboard, sound or traffic.
    Records,
    /// Writes a file.
    Writes,
    /// Copies or moves its first argument to its second.
    Copies,
    /// Changes who may use a file.
    Permits,
    /// Returns the home directory.
    Home,
    /// Returns what a connection has received.
    Receives,
    /// Hands a text to a database.
    Queries,
    /// Returns the text that it gets, or belongs to.
    Keeps,
    /// Returns a path of many files.
    Globs,
    /// Joins texts or paths.
    Joins,
    /// Returns the text in a base64 text.
    Decodes,
    /// Returns text that cannot be followed.
    Hides,
    /// Returns letters by their numbers.
    Letters,
    /// Returns a temporary path.
    Temporary,
}

/// Returns the kind of the function with this dotted name: `os.path.join`.
pub fn call_kind(name: &str, language: &str) -> Option<CallKind> {
    let (owners, function) = name.rsplit_once('.').unwrap_or(("", name));
    alone(owners, function, language).or_else(|| owned(owners, function)).or_else(|| anywhere(function))
}

/// Functions that mean something else in each language, or without an owner.
fn alone(owners: &str, function: &str, language: &str) -> Option<CallKind> {
    Some(match (owners, function, language) {
        ("" | "builtins", "exec" | "compile", "python") => CallKind::Evaluates,
        ("", "exec", "ruby" | "perl" | "php") | ("", "spawn", "ruby") | ("", "$", "javascript") => CallKind::Runs,
        ("", "script", "applescript") => CallKind::Runs,
        ("", "unlink", "r") => CallKind::DeletesAll,
        ("", "axios" | "got", "javascript") => CallKind::Requests,
        _ => return None,
    })
}

/// Functions with common names, which count only for some modules and types.
fn owned(owners: &str, function: &str) -> Option<CallKind> {
    let of = |modules: &[&str]| owners.split(['.', '/', ':']).any(|owner| modules.contains(&owner));
    let is_web = || {
        of(&[
            "requests",
            "httpx",
            "axios",
            "aiohttp",
            "http",
            "https",
            "HTTP",
            "got",
            "urllib",
            "HTTParty",
            "Faraday",
            "Session",
            "Client",
            "AsyncClient",
            "ClientSession",
        ])
    };
    Some(match function {
        "remove" | "removeSync" if of(&["fs-extra", "fse"]) => CallKind::DeletesAll,
        "remove" | "rm" | "Remove" | "rmdir" if of(&["os", "fs", "Deno", "file"]) => CallKind::Deletes,
        "delete" | "rm" | "rm_f" | "remove" if of(&["File", "Files", "FileUtils"]) => CallKind::Deletes,
        "run" | "call" | "Command" if of(&["subprocess", "pexpect", "invoke", "sh", "Deno", "Bun"]) => CallKind::Runs,
        "exec" | "spawn" | "fork" if of(&["child_process", "pty", "pexpect", "Process", "Bun", "Kernel"]) => {
            CallKind::Runs
        }
        "exec" if of(&["Runtime", "getRuntime", "shelljs"]) => CallKind::Runs,
        "Command" | "CommandContext" if of(&["exec"]) => CallKind::Runs,
        "execute" | "startfile" if of(&["os"]) => CallKind::Runs,
        "get" | "post" | "put" | "patch" | "delete" | "request" | "post_form" | "Get" | "Post" if is_web() => {
            CallKind::Requests
        }
        "copy" | "move" | "rename" | "replace" | "cp" | "mv" | "symlink"
            if of(&["shutil", "os", "fs", "FileUtils", "Files"]) =>
        {
            CallKind::Copies
        }
        "walk" if of(&["os"]) => CallKind::Lists,
        "Listener" | "Events" if of(&["pynput"]) => CallKind::Records,
        "hook" | "on_press" | "on_release" | "record" | "read_key" | "read_event" if owners == "keyboard" => {
            CallKind::Records
        }
        "grab" | "grabclipboard" | "screenshot" | "mss" if of(&["ImageGrab", "pyautogui", "pyscreenshot", "mss"]) => {
            CallKind::Records
        }
        "paste" | "waitForPaste" | "readSync" if of(&["pyperclip", "clipboardy"]) => CallKind::Records,
        "sniff" if of(&["scapy"]) => CallKind::Records,
        "rec" | "InputStream" if of(&["sounddevice"]) => CallKind::Records,
        "home" if of(&["Path", "Dir"]) => CallKind::Home,
        "new" | "open" if of(&["TCPSocket"]) => CallKind::Connects,
        "read" | "binread" if of(&["File", "IO"]) => CallKind::Reads,
        "write" | "binwrite" if of(&["File", "IO"]) => CallKind::Writes,
        "loads" | "decode" if of(&["marshal", "pickle", "codecs", "zlib"]) => CallKind::Hides,
        _ => return None,
    })
}

/// Functions whose names say enough.
fn anywhere(function: &str) -> Option<CallKind> {
    Some(match function {
        "rmtree"
        | "removedirs"
        | "rm_rf"
        | "rm_r"
        | "remove_entry_secure"
        | "remove_dir_all"
        | "RemoveAll"
        | "deleteDirectory"
        | "rimraf"
        | "remove_tree"
        | "emptyDirSync"
        | "emptyDir"
        | "deleteRecursively" => CallKind::DeletesAll,
        "unlink" | "unlinkSync" | "rmSync" | "rmdirSync" | "removeSync" | "deleteIfExists" => CallKind::Deletes,
        "system" | "system2" | "popen" | "popen2" | "popen3" | "Popen" | "capture2" | "capture2e" | "capture3"
        | "check_output" | "check_call" | "getoutput" | "getstatusoutput" | "execSync" | "spawnSync" | "execFile"
        | "execFileSync" | "shell_exec" | "passthru" | "proc_open" | "pcntl_exec" | "ProcessBuilder" | "execa"
        | "execaSync" | "execCommand" | "execv" | "execve" | "execvp" | "execl" | "execlp" | "spawnl" | "spawnv"
        | "spawnlp" | "spawnvp" => CallKind::Runs,
        "eval" | "execfile" | "Function" | "runInThisContext" | "runInNewContext" | "instance_eval" | "class_eval"
        | "create_function" | "loadstring" => CallKind::Evaluates,
        "require" | "__import__" | "import_module" | "import" => CallKind::Imports,
        "getattr" | "attrgetter" | "public_send" | "__getattribute__" => CallKind::Member,
        "urlopen" | "urlretrieve" | "gethostbyname" | "getaddrinfo" | "fetch" | "sendBeacon" | "curl_init"
        | "download_file" => CallKind::Requests,
        "connect" | "create_connection" | "createConnection" | "fsockopen" | "Dial" | "open_connection" => {
            CallKind::Connects
        }
        "sendmail" | "send_message" | "sendall" | "sendto" | "storbinary" | "storlines" | "upload_file"
        | "upload_fileobj" | "put_object" | "upload_blob" => CallKind::Sends,
        "open" | "fopen" | "readFile" | "readFileSync" | "read_text" | "read_bytes" | "ReadFile"
        | "file_get_contents" | "readAllBytes" | "readString" | "readlines" | "createReadStream" => CallKind::Reads,
        "writeFile" | "writeFileSync" | "appendFile" | "appendFileSync" | "write_text" | "write_bytes"
        | "WriteFile" | "file_put_contents" | "writeString" | "createWriteStream" => CallKind::Writes,
        "execute" | "executescript" | "executemany" | "query" | "raw" | "read_sql" | "sql" | "exec_query"
        | "exec_driver_sql" | "queryRawUnsafe" | "executeRawUnsafe" | "executeUpdate" | "Exec" | "Query" => {
            CallKind::Queries
        }
        "copy2" | "copyfile" | "copytree" | "copyFile" | "copyFileSync" | "cpSync" | "renameSync" => CallKind::Copies,
        "listdir" | "scandir" | "iterdir" | "readdir" | "readdirSync" | "ReadDir" => CallKind::Lists,
        "HookKeyboard" | "GetAsyncKeyState" | "GetClipboardData" | "clipboard_get" | "LiveCapture" => CallKind::Records,
        "chmod" | "chmodSync" => CallKind::Permits,
        "homedir" | "UserHomeDir" => CallKind::Home,
        "recv" | "recvfrom" => CallKind::Receives,
        "glob" | "iglob" | "rglob" | "globSync" => CallKind::Globs,
        "join" | "joinpath" | "concat" | "Join" => CallKind::Joins,
        "b64decode" | "atob" | "decode64" | "strict_decode64" | "base64_decode" | "decodestring" => CallKind::Decodes,
        "decompress" | "inflate" | "inflateSync" | "gunzipSync" | "gzinflate" | "gzuncompress" | "str_rot13"
        | "unpack" | "fromhex" | "unhexlify" | "hex2bin" | "translate" | "reversed" | "reverse" | "strrev" => {
            CallKind::Hides
        }
        "chr" | "fromCharCode" | "fromCodePoint" => CallKind::Letters,
        "mkdtemp" | "mkdtempSync" | "mkstemp" | "gettempdir" | "TemporaryDirectory" | "NamedTemporaryFile"
        | "tmpdir" | "mktmpdir" | "tempdir" | "MkdirTemp" | "tempnam" | "sys_get_temp_dir" => CallKind::Temporary,
        "str" | "String" | "Path" | "PurePath" | "File" | "Pathname" | "Paths" | "abspath" | "realpath" | "resolve"
        | "expanduser" | "strip" | "trim" | "encode" | "decode" | "toString" | "absolute" | "bytes" | "URL"
        | "Request" | "dict" | "sprintf" | "format" | "stringify" | "dumps" | "list" | "from" | "sorted" => {
            CallKind::Keeps
        }
        _ => return None,
    })
}
