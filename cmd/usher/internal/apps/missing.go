package apps

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/ushercluster/usher/agent/api"
)

var (
	// R quotes the name as the locale does. The other forms come from library for a package's dependency, and from rlang.
	missingInR = regexp.MustCompile(
		`there is no package called \W+([\w.]+)|package \W+([\w.]+)\W+required by .* could not be found|The package "([\w.]+)".* is required`)
	missingInPython = regexp.MustCompile(`No module named '?([\w.]+)`)
	missingProgram  = regexp.MustCompile(`exec: "([^"]+)": (executable file not found|stat .*no such file)`)

	// require and suggested packages only warn, and the app continues.
	warningInR = regexp.MustCompile(`(Warning in|\bIn) (library|require)\(`)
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
	for i, line := range slices.Backward(t.Output) {
		onlyWarns := slices.ContainsFunc(t.Output[max(i-1, 0):i+1], warningInR.MatchString)
		if m := missingInR.FindStringSubmatch(line); m != nil && !onlyWarns {
			return "the R package " + m[1] + m[2] + m[3] + " is missing; add it to the app's renv.lock with renv::snapshot()" + otherwise
		}
		if m := missingInPython.FindStringSubmatch(line); m != nil {
			return "the Python module " + m[1] + " is missing; add its package to the app's requirements.txt or uv.lock" + otherwise
		}
	}
	return ""
}
