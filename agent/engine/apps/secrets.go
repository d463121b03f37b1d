package apps

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/engine"
)

const (
	// secretsFile lists the apps that have secrets, so that none of them starts without its secrets after the engine has restarted. The
	// values are kept only in memory.
	secretsFile = "app-secrets"
	secretsWait = 30 * time.Second // how long such an app waits for the agent
)

// expectSecrets reads secretsFile.
func (s *Server) expectSecrets() error {
	list, err := readFile(filepath.Join(s.o.StateDir, secretsFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	s.secrets.Apps = map[string]engine.AppSecrets{}
	for name := range strings.SplitSeq(string(list), "\n") {
		if name != "" {
			s.secrets.Apps[name] = engine.AppSecrets{Withheld: "the agent has not delivered them; check that it is running"}
		}
	}
	return nil
}

func (s *Server) putSecrets(r *http.Request) any {
	var is, was engine.Secrets
	if err := json.NewDecoder(r.Body).Decode(&is); err != nil || is.Tag == "" {
		return problem(http.StatusBadRequest, engine.CodeBadRequest, "the body is malformed") // err might quote a secret
	}
	s.update(func() {
		was, s.secrets = s.secrets, is
		for name, a := range s.apps {
			before, after := was.Apps[name], is.Apps[name]
			if before.Withheld != after.Withheld || !maps.EqualFunc(before.Variables, after.Variables, bytes.Equal) {
				a.renew()
				a.log.add("usher: the app's secrets have changed")
			}
			if revokes(before, after) {
				a.freeze(math.MaxInt)
			}
			if (was.Hosts[name] == "") != (is.Hosts[name] == "") { // Some frameworks learn their path when they start.
				a.renew()
				a.log.add("usher: the app's address has changed")
			}
		}
	})
	if list := names(is.Apps); !slices.Equal(list, names(was.Apps)) {
		// A failure is only logged, because a full disk must not keep a changed secret from taking effect.
		if err := os.WriteFile(filepath.Join(s.o.StateDir, secretsFile), []byte(strings.Join(list, "\n")), 0o600); err != nil {
			s.o.Log.Warn().Err(err).Msg("cannot record which apps have secrets")
		}
	}
	return nil
}

// revokes reports whether a change takes a secret away from an app. The processes that have it must then get no new data.
func revokes(before, after engine.AppSecrets) bool {
	isGone := func(name string) bool {
		_, stays := after.Variables[name]
		return !stays
	}
	return after.Withheld != "" || slices.ContainsFunc(names(before.Variables), isGone)
}

// renew sends all new sessions to processes that start from now on, and retries the versions that have failed. Unlike a reload, it
// does not wait for a successful start, because a deleted secret would stay in use if the app cannot start without it.
func (a *app) renew() {
	for _, p := range a.processes {
		p.outdated = true
		p.renewed = true
	}
	a.outdate(0)
	for _, v := range a.versions {
		v.failure, v.failures, v.retryAt = "", 0, time.Time{}
	}
}

// addSecrets puts an app's secrets into the environment of its process, and hides them in its output.
func (s *Server) addSecrets(ctx context.Context, p *process, cmd *exec.Cmd, out *output) error {
	ctx, cancel := context.WithTimeout(ctx, secretsWait)
	defer cancel()
	s.await(ctx, func() bool { return s.secrets.Tag != "" || s.secrets.Apps[p.app.name].Withheld == "" })
	var own engine.AppSecrets
	s.locked(func() { own = s.secrets.Apps[p.app.name] })
	if len(own.Variables) > 0 && !s.isolated() && !s.o.InDemo {
		own.Withheld = engine.NotIsolated
	}
	if own.Withheld != "" {
		return fmt.Errorf("the app has secrets, but %s", own.Withheld)
	}
	for _, name := range names(own.Variables) {
		cmd.Env = append(cmd.Env, name+"="+string(own.Variables[name]))
		out.secrets = append(out.secrets, linesOf(string(own.Variables[name]))...)
	}
	cmd.Env = append(cmd.Env, secretNames(own))
	return nil
}

// MinHidden is the least number of characters that the log hides. Hiding a setting such as "1", or the "}," of a JSON file, would
// garble it.
const MinHidden = 4

// linesOf returns the parts of a secret to hide, because the log is filtered line by line.
func linesOf(secret string) (lines []string) {
	for line := range strings.FieldsFuncSeq(secret, func(r rune) bool { return r == '\r' || r == '\n' }) {
		if line = strings.TrimSpace(line); utf8.RuneCountInString(line) >= MinHidden {
			lines = append(lines, line)
		}
	}
	return lines
}

// hideSecrets replaces the secrets in a line. If the line was cut, it also replaces the beginning of a secret at its end.
func hideSecrets(line string, secrets []string, cut bool) string {
	hidden := make([]bool, len(line)) // Mark all secrets before replacing any, because they may overlap.
	for _, secret := range secrets {
		for i := range len(line) {
			if strings.HasPrefix(line[i:], secret) || cut && strings.HasPrefix(secret, line[i:]) {
				for j := i; j < min(i+len(secret), len(line)); j++ {
					hidden[j] = true
				}
			}
		}
	}
	var b strings.Builder
	for i := range len(line) {
		if !hidden[i] {
			b.WriteByte(line[i])
		} else if i == 0 || !hidden[i-1] {
			b.WriteString(scrub.Mark)
		}
	}
	return b.String()
}
