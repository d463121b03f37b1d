package run

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"unicode/utf16"

	"golang.org/x/sys/windows"
)

// zoneVariable is not TZ, because Microsoft's C library reads that variable but misinterprets names such as Europe/Berlin.
const zoneVariable = "USHER_ZONE"

func workDir() string { return os.TempDir() }

// systemEnv returns the environment that Windows gives a new session of the agent's account. It has none of the agent's own variables.
func systemEnv() ([]string, error) {
	var token windows.Token
	const access = windows.TOKEN_QUERY | windows.TOKEN_DUPLICATE | windows.TOKEN_IMPERSONATE
	if err := windows.OpenProcessToken(windows.CurrentProcess(), access, &token); err != nil {
		return nil, err
	}
	defer token.Close()
	return token.Environ(false)
}

// outputDecoder returns a function that converts text from the console's code page to UTF-8.
func outputDecoder() func([]byte) []byte {
	const oemCodePage = 1 // CP_OEMCP
	return func(b []byte) []byte {
		wide := make([]uint16, len(b))
		n, err := windows.MultiByteToWideChar(oemCodePage, 0, &b[0], int32(len(b)), &wide[0], int32(len(wide)))
		if err != nil {
			return b
		}
		return []byte(string(utf16.Decode(wide[:n])))
	}
}

// wrapBatch makes cmd start a batch file through cmd.exe. Windows would do that too, but cmd.exe then removes the first and the last
// quote of the line, which breaks a quoted path that is followed by a quoted argument.
func wrapBatch(cmd *exec.Cmd) error {
	if ext := strings.ToLower(filepath.Ext(cmd.Path)); ext != ".cmd" && ext != ".bat" {
		return nil
	}
	if _, err := os.Stat(cmd.Path); err != nil {
		return err
	}
	words := append([]string{filepath.Clean(cmd.Path)}, cmd.Args[1:]...)
	for i, word := range words {
		if word == "" || strings.Contains(word, " ") || i == 0 && strings.ContainsAny(word, "&^(),;=") {
			words[i] = `"` + word + `"`
		}
	}
	system, err := windows.GetSystemDirectory()
	cmd.Path = filepath.Join(system, "cmd.exe")
	cmd.SysProcAttr.CmdLine = fmt.Sprintf(`cmd.exe /s /c "%s"`, strings.Join(words, " "))
	return err
}
