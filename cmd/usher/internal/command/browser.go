package command

import (
	"fmt"
	"html"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
)

// OpenBrowser opens a link in the user's browser. It passes the link in a private file, because other users can see a process's
// arguments.
func (c *Call) OpenBrowser(link string) error {
	opener := map[string][]string{
		"linux": {"xdg-open"}, "darwin": {"open"}, "windows": {"rundll32", "url.dll,FileProtocolHandler"},
	}[runtime.GOOS]
	_, x := c.Env("DISPLAY")
	_, wayland := c.Env("WAYLAND_DISPLAY")
	_, sudo := c.Env("SUDO_USER") // under sudo, the browser would run as the wrong user
	_, remote := c.Env("SSH_CONNECTION")
	unwanted := remote || c.CLI.Bool("no-browser") || c.CLI.String("output") == FormatJSON
	// On Linux without a display, as in an SSH session, there is no browser to open.
	if opener == nil || sudo || unwanted || runtime.GOOS == "linux" && !x && !wayland {
		return exec.ErrNotFound
	}
	dir, err := os.UserCacheDir()
	if err != nil {
		return fmt.Errorf("find the cache directory for the link: %w", err)
	}
	dir = filepath.Join(dir, "usher")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create the cache directory for the link: %w", err)
	}
	file := filepath.Join(dir, "console.html")
	page := `<!doctype html><meta charset="utf-8"><meta http-equiv="refresh" content="0;url=` + html.EscapeString(link) + `">`
	if err := os.WriteFile(file, []byte(page), 0o600); err != nil {
		return fmt.Errorf("write the link: %w", err)
	}
	return exec.Command(opener[0], append(opener[1:], file)...).Start() //nolint:gosec // one of three programs, with our own file
}
