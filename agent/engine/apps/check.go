package apps

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// CheckName returns an error unless a folder with this name would be an app that a token can be limited to.
func CheckName(name string) error {
	lower := strings.ToLower(name)
	if fsm.CheckPath(name) != nil || !isAppName(name) || lower == "usher" || strings.ContainsAny(name, `/;%\*?`) ||
		strings.Contains(lower, ".well-known") {
		return fmt.Errorf("%.64q cannot be the name of an app; use letters, digits and hyphens, and not the name usher", name)
	}
	return nil
}

// CheckSettings returns an error if no node would accept the usher-app.yaml in an app's folder. It accepts any kind and environment,
// because a node's file may define them.
func CheckSettings(folder fs.FS) error {
	if _, err := fs.Stat(folder, "usher-app.yml"); err == nil {
		return errors.New("usher-app.yml would be ignored; rename it to " + settingsFile)
	}
	f, err := folder.Open(settingsFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if err != nil {
		return err
	} else if len(text) > maxFileBytes {
		return fmt.Errorf("%s is larger than %d MiB", settingsFile, maxFileBytes>>20)
	}
	c := &Config{Defaults: limits{UsersPerProcess: 1, MaxProcesses: 256}}
	s, _ := c.parseSettings(text) // This only finds the names. The second call reports any error.
	c.Kinds, c.Environments = map[string]kind{s.Kind: {}}, map[string]environment{s.Environment: {}}
	if s, err = c.parseSettings(text); err != nil {
		return fmt.Errorf("%s: %w", settingsFile, err)
	}
	return nil
}
