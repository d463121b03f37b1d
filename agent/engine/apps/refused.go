package apps

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file finds the writes that a read-only copy has refused, and tells the app's author what to add. The kernel does not report them,
// so they are read from the process's output, where the launchers add those that a program catches or ignores. See ADR 0168.

const (
	refusedDir     = "app-refused" // in Options.StateDir; it has each app's latest refusal
	maxRefusedPath = 80            // bytes; with the advice, this fits into a listed document's error
)

// deniedPath matches the messages for a denied write. The group that has matched is the path.
var deniedPath = regexp.MustCompile("(?i)" + strings.Join([]string{
	// Python, Node.js and the launchers. Without the error's code, this would also match text that users have entered.
	`(?:\[errno 13\]|eacces:) permission denied(?::|, \w+) (?:'[^']*' -> )?'([^']+)'`,
	// data.table
	`permission denied: '([^']+)'\. (?:failed to open existing|unable to create new) file`,
	// R, fs, DuckDB, Arrow and coreutils
	`(?:cannot|failed to|error) (?:open|creat|copy|mov|remov|renam|mak|touch)[a-z ]*(?:'[^']*' to )?['"‘]([^'"’]+)['"’].*permission denied`,
	// R's file.copy, the shell and Go
	`(?:copying .* to|cannot create|open|mkdir) ([^'":]+): permission denied`,
	// diskcache, which Dash uses
	`\[errno 13\] [a-z ]+"([^"]+)"`,
	// readr and R's graphics devices, which give no reason
	`cannot open file for writing:\n\W*'([^']+)'`, `not open file '([^']+)'$`,
}, "|"))

// refusedPath returns the path, relative to the directory dir, to which a line of output says that a write was denied. The path is
// empty for SQLite, whose errors name none. previous is the line before.
func refusedPath(dir, previous, line string) (path string, isRefused bool) {
	has := func(text string) bool { return strings.Contains(line, text) }
	switch {
	case has("attempt to write a readonly database"), has("unable to open database file"):
		return "", true
	case strings.HasSuffix(previous, "for writing:"):
		line = previous + "\n" + line
	// This spares most lines the regular expression.
	case !has("ermission denied") && !has("[Errno 13]") && !has("not open file"):
		return "", false
	}

	path = cmp.Or(append(deniedPath.FindStringSubmatch(line), "")[1:]...)
	if filepath.IsAbs(path) {
		path, _ = filepath.Rel(dir, path) // An error leaves it empty.
	}
	return filepath.Clean(path), filepath.IsLocal(path)
}

// refusal is a write that the copy of a process has refused.
type refusal struct {
	Code string    `json:"code"` // see version.codeID
	Path string    `json:"path"` // see refusedPath
	At   time.Time `json:"at"`
}

// report describes r, and says what to add. It returns "" if r is nil.
func (r *refusal) report() string {
	if r == nil {
		return ""
	}

	target := cmp.Or(r.Path, "a SQLite database")
	return "the read-only folder has refused a write to " + target + "; " + dataAdvice
}

// watchRefusals returns a function for each line that a read-only process prints. It must not be called concurrently.
func (s *Server) watchRefusals(p *process, out *output) func(line string) {
	dir, previous := realPath(filepath.Join(p.dir, copyDir)), ""

	return func(line string) {
		path, isRefused := refusedPath(dir, previous, line)
		previous = line
		if !isRefused {
			return
		}

		// One failure is often printed several times, and an app may repeat it for each request.
		r := refusal{Code: p.version.codeID(), Path: oneLine(path, maxRefusedPath), At: time.Now()}
		last := p.refused.Load()
		if last != nil && last.Path == r.Path && r.At.Sub(last.At) < time.Minute {
			return
		}

		p.refused.Store(&r)
		out.note(r.report())
		s.recordRefusal(p.app, r)
	}
}

// recordRefusal makes r an app's latest refusal, unless it is from code that has been replaced.
func (s *Server) recordRefusal(a *app, r refusal) {
	var isCurrent bool
	s.locked(func() { isCurrent = a.hasCode(r.Code) })
	if isCurrent {
		a.refused.Store(&r)
		_ = os.WriteFile(s.refusalFile(a), encode(r), 0o600) // After an error, only a later engine lacks it.
	}
}

// loadRefusal restores what an earlier run of the engine has recorded.
func (s *Server) loadRefusal(a *app) {
	var r refusal
	text, _ := readFile(s.refusalFile(a)) // Most apps have no such file.
	if json.Unmarshal(text, &r) == nil {
		a.refused.Store(&r)
	}
}

func (s *Server) refusalFile(a *app) string { return filepath.Join(s.o.StateDir, refusedDir, a.name) }

// hasCode reports whether one of the versions that an app keeps has the given codeID.
func (a *app) hasCode(id string) bool {
	return slices.ContainsFunc(a.versions, func(v *version) bool { return v.codeID() == id })
}

// refusalReport describes an app's latest refusal. It returns "" once the author has changed the code, or the refusal is old.
func (a *app) refusalReport(now time.Time) string {
	r := a.refused.Load()
	if r == nil || !a.hasCode(r.Code) || now.Sub(r.At) > keepWrittenFor {
		return ""
	}
	return r.report()
}

// withRefusal adds the report of a refusal to an app's failure. Both may be empty. The failure stands alone if it names the line to add
// already, or if the result would exceed limit bytes. The warning app_writes then still has the report.
func withRefusal(failure, refused string, limit int) string {
	both := failure + "; " + refused
	hasBoth := failure != "" && refused != ""
	namesTheLine := strings.Contains(failure, addData)
	if !hasBoth || namesTheLine || len(both) > limit {
		return cmp.Or(failure, refused)
	}
	return both
}

// withAdvice adds what the author can do to the reason why a program did not start. Call it only after the program's last output.
func (s *Server) withAdvice(p *process, err error) error {
	if refused := p.refused.Load().report(); refused != "" {
		return fmt.Errorf("%w; %s", err, refused)
	}

	if errors.Is(err, errSession) {
		err = fmt.Errorf("%w; if the app needs a signed-in user, set check_session: false in %s", err, settingsFile)
	}

	// Some libraries have their own words for a denied write.
	if s.isReadOnly(p.version) {
		err = fmt.Errorf("%w; if the app writes to its read-only folder, %s", err, addData)
	}
	return err
}
