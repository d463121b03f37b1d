package main

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"

	"github.com/urfave/cli/v2"
)

func (p *program) consoleCommand() *cli.Command {
	return &cli.Command{
		Name: "console", Usage: "open the console in a browser, signed in as you",
		Description: "Prints a single-use link that signs a browser in with your permissions, which come from your token or from the " +
			"local socket. The link is valid for two minutes, only on the node that created it. It also works without a quorum.",
		Flags:  []cli.Flag{boolFlag("no-browser", "only print the link")},
		Action: p.action(exactly(0), (*call).console),
	}
}

func (c *call) console() error {
	link, err := invoke(c, c.api.MakeSignInLink)
	if err != nil {
		return err
	}
	_, remote := c.env("SSH_CONNECTION")
	opened := !remote && !c.cli.Bool("no-browser") && c.cli.String("output") != formatJSON && c.openBrowser(link.URL) == nil
	return c.printResult(link, func(o *printer) {
		o.line("%s", link.URL)
		switch {
		case opened:
			o.line("\nOpening the link in your browser. It can be used once, within two minutes.")
		case remote:
			o.line("\nThe link can be used once, within two minutes. To open it on your own machine, first run this there:\n\n  %s", tunnel(link.URL))
		default:
			o.line("\nOpen the link in a browser on this machine. It can be used once, within two minutes.")
		}
	})
}

// openBrowser opens a link in the user's browser. It passes the link in a private file, because other users can see a process's
// arguments.
func (c *call) openBrowser(link string) error {
	opener := map[string][]string{"linux": {"xdg-open"}, "darwin": {"open"}, "windows": {"rundll32", "url.dll,FileProtocolHandler"}}[runtime.GOOS]
	_, x := c.env("DISPLAY")
	_, wayland := c.env("WAYLAND_DISPLAY")
	_, sudo := c.env("SUDO_USER") // under sudo, the browser would run as the wrong user
	if opener == nil || sudo || runtime.GOOS == "linux" && !x && !wayland {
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
	if err := os.WriteFile(file, []byte(`<!doctype html><meta charset="utf-8"><meta http-equiv="refresh" content="0;url=`+link+`">`), 0o600); err != nil {
		return fmt.Errorf("write the link: %w", err)
	}
	return exec.Command(opener[0], append(opener[1:], file)...).Start() //nolint:gosec // one of three programs, with our own file
}

// tunnel returns the ssh command with which another machine can reach the link's port on this one.
func tunnel(link string) string {
	host, _ := os.Hostname()
	port := "14748"
	if u, err := url.Parse(link); err == nil && u.Port() != "" {
		port = u.Port()
	}
	return "ssh -L " + port + ":127.0.0.1:" + port + " " + host
}
