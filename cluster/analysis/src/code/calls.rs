//! Classifies the library functions of common languages that are relevant to the analysis.

/// The effect of calling a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// Deletes the file that is its argument or receiver.
    Deletes,
    /// Deletes a directory recursively.
    DeletesAll,
    /// Runs a program, given as an argument list or as a shell command line.
    Runs,
    /// Evaluates code in the same language.
    Evaluates,
    /// Imports a module by name.
    Imports,
    /// Looks up a member by name, like `getattr`.
    Member,
    /// Sends a request to a URL.
    Requests,
    /// Opens a network connection.
    Connects,
    /// Sends its arguments over a connection, by email or to a storage service.
    Sends,
    /// Returns the content of a file.
    Reads,
    /// Lists the entries of a directory.
    Lists,
    /// Captures keystrokes, the screen, the clipboard, audio or network traffic.
    Records,
    /// Writes a file.
    Writes,
    /// Copies or moves its first argument to its second.
    Copies,
    /// Changes the permissions of a file.
    Permits,
    /// Returns the home directory.
    Home,
    /// Returns data that was received on a connection.
    Receives,
    /// Sends a query to a database.
    Queries,
    /// Returns its argument or receiver essentially unchanged, like `str` or `Path`.
    Keeps,
    /// Returns the paths that match a glob pattern.
    Globs,
    /// Joins strings or paths.
    Joins,
    /// Decodes a base64 string.
    Decodes,
    /// Transforms a string in a way that the analysis cannot compute, such as decompression.
    Hides,
    /// Converts character codes to characters, like `chr`.
    Letters,
    /// Returns a temporary path.
    Temporary,
}

/// Classifies a function by its dotted name, such as `os.path.join`. Returns `None` for an unknown
/// function.
pub fn call_kind(name: &str, language: &str) -> Option<CallKind> {
    let (owners, function) = name.rsplit_once('.').unwrap_or(("", name));
    alone(owners, function, language).or_else(|| owned(owners, function)).or_else(|| anywhere(function))
}

/// Classifies global functions whose meaning depends on the language, such as `exec`.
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

/// Classifies functions with generic names, such as `remove`. Such a function is relevant only if
/// it belongs to certain modules or types.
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

/// Classifies functions whose names are so distinctive that the module and the language do not
/// matter.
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
