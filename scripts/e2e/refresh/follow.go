//go:build linux

package main

import (
	"fmt"
	"os/exec"

	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// follow repeats a command that adds a row with a text to an app's data. Before the first run and after each, it opens another page and
// makes a selection there. All of these pages must then show every run, with their selection and without a reload.
func follow(browser *devtools.Browser, text string, runs int, url string, command []string) error {
	var pages []*devtools.Tab
	for run := 0; run <= runs; run++ {
		if run > 0 {
			if said, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil { //nolint:gosec,noctx // from run.sh
				return fmt.Errorf("run %d: %w: %s", run, err, said)
			}
		}

		page, err := openAndSelect(browser, url)
		if err != nil {
			return fmt.Errorf("open a page after run %d: %w", run, err)
		}
		pages = append(pages, page)

		want := fmt.Sprintf("Data: %d %s south", run+1, text) // The deployment has written the first row.
		for i, page := range pages {
			if err := page.Until(within, fmt.Sprintf(`window.isOriginal && document.body.innerText.includes(%q)`, want)); err != nil {
				shown, _ := page.Eval(`document.body.innerText`)
				return fmt.Errorf("after run %d, page %d shows %s, want %q without a reload: %w", run, i, shown, want, err)
			}
		}
	}
	return nil
}

func openAndSelect(browser *devtools.Browser, url string) (*devtools.Tab, error) {
	page, err := browser.OpenPrivate()
	if err != nil {
		return nil, err
	}
	if err := page.Go(url); err != nil {
		return nil, err
	}

	const south = `[...document.querySelectorAll("label")].find(label => label.innerText.trim() == "south")`
	if err := page.Until(within, `document.body.innerText.includes("Data:") && !!`+south); err != nil {
		return nil, err
	}
	_, err = page.Eval(south + `.click(); window.isOriginal = true`)
	return page, err
}
