package apps

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

var (
	// R quotes the name as the locale does. The other forms come from library for a package's dependency, and from rlang.
	missingInR = regexp.MustCompile(
		`there is no package called \W+([\w.]+)|package \W+([\w.]+)\W+required by .* could not be found|The package "([\w.]+)".* is required`)
	// The other forms come from pandas, for a package such as openpyxl.
	missingInPython = regexp.MustCompile("(?:No module named '?|Missing optional dependency '|`Import )([\\w.]+)")
	missingProgram  = regexp.MustCompile(`exec: "([^"]+)": (executable file not found|stat .*no such file)`)
)

// whatIsMissing names the interpreter or package whose absence has made a trial fail or warn, and says how to get it. It returns "" for
// other causes. The engine does not do this itself, because its errors reach viewers, who may not see an app's output.
func whatIsMissing(t api.Trial) string {
	if m := missingProgram.FindStringSubmatch(t.Detail); m != nil {
		how := map[string]string{
			"Rscript": " (on Debian, apt install r-cran-shiny)", "python3": " (on Debian, apt install python3)",
		}[m[1]]
		return fmt.Sprintf("this node lacks the program %s; ask its administrator to install it%s, or to set interpreter in "+
			"/etc/usher-apps.yaml", m[1], how)
	}
	const otherwise = ", or ask an administrator to install it on each node"
	for _, line := range lastError(t.Output) {
		if m := missingInR.FindStringSubmatch(line); m != nil {
			if m[1] == "renv" { // A lock file cannot provide the tool that installs it.
				return "R on this node lacks the package renv; ask its administrator to install it"
			}
			return "the R package " + m[1] + m[2] + m[3] + " is missing; add it to the app's renv.lock with renv::snapshot()" + otherwise
		}
		if m := missingInPython.FindStringSubmatch(line); m != nil {
			return "the Python module " + m[1] + " is missing; add its package to the app's requirements.txt or uv.lock" + otherwise
		}
	}
	return ""
}

// lastError returns the lines that can explain the last error in an app's output. The app has survived what it lacked before that.
func lastError(output []string) []string {
	for i, line := range slices.Backward(output) {
		if !strings.Contains(line, "Error") {
			continue
		}
		message := output[i:min(i+2, len(output))] // R puts a long message on the next line.
		// R's require only warns, and the app fails when it uses the package.
		if strings.Contains(strings.Join(message, " "), "could not find function") {
			return output
		}
		return message
	}
	return output
}
