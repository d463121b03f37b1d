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
	frame   string // the outermost
	leaving bool   // another page is asked for, and has not taken this one's place yet
}

// event is what the browser tells unasked, as far as it is about frames.
type event struct {
	SessionID string
	Method    string
	Params    struct {
		FrameID     string
		Frame       struct{ ID string }
		Disposition string
	}
}

// hear follows the tab from page to page.
func (t *Tab) hear(e event) {
	if e.Params.FrameID != t.frame && e.Params.Frame.ID != t.frame {
		return
	}
	switch e.Method {
	case "Page.frameRequestedNavigation":
		t.leaving = t.leaving || e.Params.Disposition == "currentTab"
	case "Page.frameNavigated", "Page.navigatedWithinDocument", "Page.frameStoppedLoading": // the last one if nothing came of it
		t.leaving = false
	}
}

// Open makes a page that shows nothing yet.
func (b *Browser) Open() (*Tab, error) {
	var target struct{ TargetID string }
	if err := b.Do("Target.createTarget", map[string]any{"url": "about:blank"}, &target); err != nil {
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

// Do calls a method of the protocol that is for a page.
func (t *Tab) Do(method string, in, out any) error { return t.b.do(t.session, method, in, out) }

// Close closes the page.
func (t *Tab) Close() error { return t.Do("Page.close", nil, nil) }

// Before has a script run in each page before its own ones.
func (t *Tab) Before(script string) error {
	return t.Do("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": script}, nil)
}

// Go leaves for another page, and does not wait for it.
func (t *Tab) Go(url string) error {
	return t.Do("Page.navigate", map[string]any{"url": url}, nil)
}

// Write types a text where the focus is.
func (t *Tab) Write(text string) error {
	return t.Do("Input.insertText", map[string]any{"text": text}, nil)
}

// Press presses a key and lets go of it.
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

// Eval runs a script in the page and returns what it comes to, as JSON. A promise is waited for. It may do what takes a
// click, such as copying.
func (t *Tab) Eval(script string) (string, error) { return t.eval(script, map[string]any{}) }

// EvalInFrame is Eval in the first frame of the page, beside the frame's own scripts. It is "" while there is no such frame, or its page
// gives way to another.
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

// Until asks until a condition holds, at most for the time. Only a page that is loaded whole, and is not being left, can meet
// it: what the caller does next must find the page that it has waited for, with its scripts.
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
			return fmt.Errorf("never: %s: %w", condition, t.b.ctx.Err())
		case <-over.C:
			return fmt.Errorf("not within %s: %s", limit, condition)
		}
	}
}
