//go:build linux

// Command refresh opens pages in Chromium for run.sh, and fails unless each shows a text.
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
	flag.Parse()

	if err := check(*profile, *door, *text, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func check(profile, door, text string, urls []string) error {
	browser, err := devtools.Start(context.Background(), devtools.Find(), profile, "--host-resolver-rules=MAP * "+door)
	if err != nil {
		return err
	}
	defer browser.Close()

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
