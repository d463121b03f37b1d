//go:build unix

package main

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/ushercluster/usher/scripts/devtools"
)

// browser is a Chromium instance with a single tab.
type browser struct {
	*devtools.Browser
	page *devtools.Tab
}

func startBrowser(ctx context.Context, program, profile string) (*browser, error) {
	b, err := devtools.Start(ctx, program, profile)
	if err != nil {
		return nil, err
	}
	page, err := b.Open()
	if err == nil { // a beforeunload prompt, such as Jupyter's, would block navigation
		err = page.Before(`addEventListener("beforeunload", e => e.stopImmediatePropagation(), true)`)
	}
	if err != nil {
		_ = b.Close()
		return nil, err
	}
	return &browser{b, page}, nil
}

// open navigates to url without a confirmation prompt, and waits until the page has loaded.
func (b *browser) open(url string) error {
	var went struct{ ErrorText string }
	if err := b.page.Do("Page.navigate", map[string]any{"url": url}, &went); err != nil {
		return err
	}
	if went.ErrorText != "" {
		return fmt.Errorf("open %s: %s", url, went.ErrorText)
	}
	_, err := b.page.Eval(`new Promise(r => document.readyState == "complete" ? r(1) : addEventListener("load", () => r(1)))`)
	return err
}

// ask evaluates an expression in the page. It returns a string result unchanged, and any other as JSON.
func (b *browser) ask(js string) (string, error) {
	said, err := b.page.Eval(js)
	var text string
	if json.Unmarshal([]byte(said), &text) == nil {
		return text, err
	}
	return said, err
}
