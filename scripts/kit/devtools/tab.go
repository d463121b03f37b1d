package devtools

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// Tab is one page.
type Tab struct {
	b       *Browser
	session string
	frame   string // ID of the top-level frame
	leaving bool   // a navigation has started but has not replaced the page yet
}

// event holds the frame-related fields of a DevTools event.
type event struct {
	SessionID string
	Method    string
	Params    struct {
		FrameID     string
		Frame       struct{ ID string }
		Disposition string
	}
}

// hear updates the tab's navigation state from an event.
func (t *Tab) hear(e event) {
	if e.Params.FrameID != t.frame && e.Params.Frame.ID != t.frame {
		return
	}
	switch e.Method {
	case "Page.frameRequestedNavigation":
		t.leaving = t.leaving || e.Params.Disposition == "currentTab"
	case "Page.frameNavigated", "Page.navigatedWithinDocument", "Page.frameStoppedLoading":
		t.leaving = false // a canceled navigation sends only frameStoppedLoading
	}
}

// Open opens a blank tab.
func (b *Browser) Open() (*Tab, error) { return b.open(map[string]any{"url": "about:blank"}) }

// OpenPrivate opens a blank tab that shares no cookies or connections with the others.
func (b *Browser) OpenPrivate() (*Tab, error) {
	var own struct{ BrowserContextID string }
	if err := b.Do("Target.createBrowserContext", nil, &own); err != nil {
		return nil, err
	}
	return b.open(map[string]any{"url": "about:blank", "browserContextId": own.BrowserContextID})
}

func (b *Browser) open(options map[string]any) (*Tab, error) {
	var target struct{ TargetID string }
	if err := b.Do("Target.createTarget", options, &target); err != nil {
		return nil, err
	}
	var to struct{ SessionID string }
	if err := b.Do("Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}, &to); err != nil {
		return nil, err
	}
	t := &Tab{b: b, session: to.SessionID, frame: target.TargetID}
	b.tabs[t.session] = t
	return t, t.Do("Page.enable", nil, nil)
}

// Do calls a page-level method of the DevTools protocol.
func (t *Tab) Do(method string, in, out any) error { return t.b.do(t.session, method, in, out) }

// Close closes the page.
func (t *Tab) Close() error { return t.Do("Page.close", nil, nil) }

// Before registers a script that runs in each new document before the page's own scripts.
func (t *Tab) Before(script string) error {
	return t.Do("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": script}, nil)
}

// Go navigates to url without waiting for the page to load.
func (t *Tab) Go(url string) error {
	return t.Do("Page.navigate", map[string]any{"url": url}, nil)
}

// Write types text into the focused element.
func (t *Tab) Write(text string) error {
	return t.Do("Input.insertText", map[string]any{"text": text}, nil)
}

// Press presses and releases a key.
func (t *Tab) Press(key string) error {
	codes := map[string]int{"Enter": 13, "Escape": 27, "ArrowLeft": 37, "ArrowUp": 38, "/": 191}
	for _, event := range []string{"keyDown", "keyUp"} {
		in := map[string]any{"type": event, "key": key, "code": key, "windowsVirtualKeyCode": codes[key]}
		if key == "Enter" {
			in["text"] = "\r"
		}
		if err := t.Do("Input.dispatchKeyEvent", in, nil); err != nil {
			return err
		}
	}
	return nil
}

// Eval runs a script in the page and returns its result as JSON, awaiting a promise. The script runs as a user gesture, so it may,
// for example, use the clipboard.
func (t *Tab) Eval(script string) (string, error) { return t.eval(script, map[string]any{}) }

// EvalInFrame is like Eval, but runs in the page's first frame, isolated from the frame's own scripts. It returns "" if there is no
// frame or the frame is navigating.
func (t *Tab) EvalInFrame(script string) (string, error) {
	var page struct {
		FrameTree struct {
			ChildFrames []struct{ Frame struct{ ID string } }
		}
	}
	var world struct{ ExecutionContextID int }
	var got string
	err := t.Do("Page.getFrameTree", nil, &page)
	if frames := page.FrameTree.ChildFrames; err == nil && len(frames) > 0 {
		err = t.Do("Page.createIsolatedWorld", map[string]any{"frameId": frames[0].Frame.ID, "worldName": "tests"}, &world)
	}
	if err == nil && world.ExecutionContextID != 0 {
		got, err = t.eval(script, map[string]any{"contextId": world.ExecutionContextID})
	}
	if errors.Is(err, errRefused) {
		return "", nil
	}
	return got, err
}

func (t *Tab) eval(script string, in map[string]any) (string, error) {
	in["expression"], in["awaitPromise"], in["returnByValue"], in["userGesture"] = script, true, true, true
	var out struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails *struct {
			Text      string
			Exception struct{ Description string }
		}
	}
	if err := t.Do("Runtime.evaluate", in, &out); err != nil {
		return "", err
	}
	if e := out.ExceptionDetails; e != nil {
		return "", fmt.Errorf("%s: %s %s", script, e.Text, e.Exception.Description)
	}
	return string(out.Result.Value), nil
}

// Until waits up to limit for a JavaScript condition. The page must also be fully loaded and not navigating away, so that the
// caller's next action finds that page and its scripts.
func (t *Tab) Until(limit time.Duration, condition string) error {
	over := time.NewTimer(limit)
	defer over.Stop()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		got, err := t.Eval("document.readyState === 'complete' && Boolean(" + condition + ")")
		if !t.leaving && (err != nil || got == "true") {
			return err
		}
		select {
		case <-tick.C:
		case <-t.b.ctx.Done():
			return fmt.Errorf("wait for %s: %w", condition, t.b.ctx.Err())
		case <-over.C:
			return fmt.Errorf("not within %s: %s", limit, condition)
		}
	}
}
