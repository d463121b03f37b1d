package apps

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

const maxRenviron = 1 << 20

// overrideRenviron makes an app's secrets take precedence over its .Renviron, which R reads after the environment. If the file sets one
// of them, R gets a copy without those lines. Unlike setting the variables again in a launcher, that also holds for R's child processes.
// work is the working directory of cmd.
func overrideRenviron(work *os.Root, p *process, cmd *exec.Cmd, out *output) error {
	secrets := secretNamesIn(cmd.Env)
	info, err := work.Stat(".Renviron")
	switch {
	case errors.Is(err, fs.ErrNotExist) || len(secrets) == 0:
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular() || info.Size() > maxRenviron:
		return errors.New("it is not a regular file of at most 1 MiB")
	}
	f, err := work.Open(".Renviron")
	if err != nil {
		return err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxRenviron))
	if err != nil {
		return err
	}
	kept, dropped := withoutVariables(string(text), secrets)
	if len(dropped) == 0 {
		return nil
	}
	path := filepath.Join(p.dir, "Renviron")
	if err := os.WriteFile(path, []byte(kept), 0o600); err != nil {
		return err
	}
	cmd.Env = append(cmd.Env, "R_ENVIRON_USER="+path)
	out.note("the app's secrets take precedence over these lines of its .Renviron: " + strings.Join(dropped, ", "))
	return nil
}

// withoutVariables removes the lines that set one of the named variables from the text of an .Renviron.
func withoutVariables(text string, names []string) (kept string, dropped []string) {
	var b strings.Builder
	for line := range strings.Lines(text) {
		name, _, _ := strings.Cut(line, "=")
		name = strings.TrimSpace(name)
		if slices.Contains(names, name) {
			dropped = append(dropped, name)
		} else {
			b.WriteString(line)
		}
	}
	return b.String(), dropped
}
