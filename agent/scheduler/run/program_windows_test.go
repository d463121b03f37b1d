package run

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// runBatch writes a batch file below a directory with spaces and parentheses, and runs the command, in which %s is its path.
func runBatch(t *testing.T, script, command string) (string, error) {
	t.Helper()
	name := filepath.Join(t.TempDir(), "Program Files (x86)", "job.CMD")
	all, err := ParsePrograms([]string{"p=" + fmt.Sprintf(command, name)})
	testkit.OK(t, errors.Join(err, os.Mkdir(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(script+"\r\n"), 0o600)))
	var out bytes.Buffer
	err = Exec(t.Context(), all[0], map[string]string{"USHER_TASK": "t"}, &out, supervise.Options{})
	return strings.TrimSpace(out.String()), err
}

func TestBatchFilesGetArgumentsAndReportExitCode(t *testing.T) {
	for name, tt := range map[string]struct{ script, command, out, err string }{
		"quoted path and argument": {"@echo [%~1][%~2][%~3]", `"%s" "a b" "" c`, "[a b][][c]", ""},
		"trailing backslash":       {"@echo [%~1]", `"%s" "D:\My Data\"`, `[D:\My Data\]`, ""},
		"code page":                {"@echo M\x81nchen", `"%s"`, "München", ""},
		"exit code":                {"@exit /b 3", `"%s"`, "", "exit status 3"},
		"unquoted path":            {"@echo x", `%s /r`, "", "put the path in double quotes"},
		"missing":                  {"@echo x", `"%s.bat"`, "", "job.CMD.bat"},
	} {
		t.Run(name, func(t *testing.T) {
			out, err := runBatch(t, tt.script, tt.command)
			if out != tt.out || (err == nil) != (tt.err == "") || !strings.Contains(fmt.Sprint(err), tt.err) {
				t.Errorf("Exec printed %q and returned %v, want %q and the error %q", out, err, tt.out, tt.err)
			}
		})
	}
}

func TestWindowsProgramGetsAccountsEnvironmentOnly(t *testing.T) {
	t.Setenv("USHER_JOIN_TOKEN", "secret")
	out, err := runBatch(t, "@set", `"%s"`)
	testkit.OK(t, err)
	for name, want := range map[string]bool{
		"PROGRAMDATA": true, "APPDATA": true, "USERPROFILE": true, "COMSPEC": true, "PATHEXT": true, "SYSTEMROOT": true, "TEMP": true,
		"USHER_TASK": true, "USHER_ZONE": true, "TZ": false, "USHER_JOIN_TOKEN": false,
	} {
		if got := strings.Contains("\n"+strings.ToUpper(out), "\n"+name+"="); got != want {
			t.Errorf("%s is set = %t, want %t", name, got, want)
		}
	}
	if !strings.Contains(out, "WindowsPowerShell") && !strings.Contains(out, "WindowsPowershell") {
		t.Errorf("the environment lacks PowerShell's directory, want it on the PATH:\n%s", out)
	}
}
