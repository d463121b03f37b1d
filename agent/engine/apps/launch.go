package apps

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/engine"
)

// This file has what the engine and the launchers agree on.

// headerCaller proves to an isolated process that a request comes from the engine. The name is the one that Shiny for R checks itself.
const headerCaller = "Shiny-Shared-Secret"

// callerSecret differs from p.secret, so that an app that shows its requests' headers does not give away its users' states.
func (p *process) callerSecret() string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(p.secret))) }

// authenticate marks a request to p as the engine's. Without isolation that proves nothing, because apps can read each other's variables.
func (s *Server) authenticate(h http.Header, p *process) {
	if s.isolated() {
		h.Set(headerCaller, p.callerSecret())
	}
}

// fromStranger reports whether an isolating engine must refuse a request, because its headers may name any user.
func (s *Server) fromStranger(r *http.Request) bool {
	return s.isolated() && engine.IsOtherUser(r, s.agentUser())
}

// prepareLaunch completes the command of a process whose working directory has the app's files.
func (s *Server) prepareLaunch(p *process, cmd *exec.Cmd, out *output) {
	if s.isolated() {
		cmd.Env = append(cmd.Env, "USHER_APP_CALLER_SECRET="+p.callerSecret())
	}
	root, err := os.OpenRoot(cmd.Dir)
	if err != nil {
		return // The start fails too, and says why.
	}
	defer root.Close()
	for _, dir := range p.version.directories {
		if err := root.MkdirAll(dir, 0o770); err != nil {
			out.note("cannot create an empty directory of the app: " + oneLine(err.Error(), maxLine))
		}
	}
	if err := overrideRenviron(root, p, cmd, out); err != nil {
		out.note("the app's .Renviron may override its secrets: " + oneLine(err.Error(), maxLine))
	}
}

// prefixOf returns the public path of a process's app, escaped and without a trailing slash.
func (c *Config) prefixOf(p *process) string {
	if p.atRoot {
		return ""
	}
	return c.Prefix + "/" + url.PathEscape(p.app.name)
}

// programDir returns the directory that comes first on an app's PATH, or "". Programs such as pandoc are installed beside the interpreter.
func (k kind) programDir(e environment) string {
	if e.Path == "" && filepath.IsAbs(k.Interpreter) {
		return filepath.Dir(k.Interpreter)
	}
	return e.Path
}

// secretNames returns the variable from which a launcher learns which other variables are the app's secrets.
func secretNames(own engine.AppSecrets) string {
	return secretNamesPrefix + strings.Join(names(own.Variables), " ")
}

const secretNamesPrefix = "USHER_APP_SECRET_NAMES=" //nolint:gosec // a name, not a secret

// secretNamesIn returns the names that secretNames has put into an environment.
func secretNamesIn(env []string) []string {
	for _, variable := range slices.Backward(env) {
		if list, ok := strings.CutPrefix(variable, secretNamesPrefix); ok {
			return strings.Fields(list)
		}
	}
	return nil
}
