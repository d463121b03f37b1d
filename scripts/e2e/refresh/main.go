//go:build linux

// Command refresh opens pages in Chromium for run.sh, and fails unless each shows a text. With --runs, it checks that open pages follow
// a script instead.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/ushercluster/usher/scripts/kit/devtools"
)

const within = 3 * time.Minute // a guard against a page that never shows it

func main() {
	profile := flag.String("profile", "", "a directory for the browser")
	door := flag.String("door", "", "the IP address to which all host names lead")
	text := flag.String("text", "", "what each page must show")
	runs := flag.Int("runs", 0, "how often to run the command that follows the only URL")
	flag.Parse()

	browser, err := devtools.Start(context.Background(), devtools.Find(), *profile, "--host-resolver-rules=MAP * "+*door)
	if err == nil {
		if *runs > 0 {
			err = follow(browser, *text, *runs, flag.Arg(0), flag.Args()[1:])
		} else {
			err = check(browser, *text, flag.Args())
		}
		_ = browser.Close() // The check has its result.
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func check(browser *devtools.Browser, text string, urls []string) error {
	for _, url := range urls {
		tab, err := browser.OpenPrivate()
		if err == nil {
			err = tab.Go(url)
		}
		if err == nil {
			err = tab.Until(within, `document.body.innerText.includes("Data:")`)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", url, err)
		}

		shown, err := tab.Eval(`document.body.innerText.match(/Data: \w*/)[0]`)
		if err != nil || shown != fmt.Sprintf("%q", text) {
			return fmt.Errorf("%s shows %s (%v), want %q", url, shown, err, text) //nolint:errorlint // It may be nil.
		}
	}
	return nil
}
