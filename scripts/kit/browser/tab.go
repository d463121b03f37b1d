package browser

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// Tab is a browser tab. Its methods fail the test on error.
type Tab struct {
	b    *Browser
	page *devtools.Tab
}

// Do calls a method of the DevTools protocol.
func (p *Tab) Do(method string, in, out any) {
	p.b.T.Helper()
	p.b.must(p.page.Do(method, in, out))
}

// Close closes the tab.
func (p *Tab) Close() {
	p.b.T.Helper()
	p.b.must(p.page.Close())
}

// Visit navigates to url and waits until the page has loaded.
func (p *Tab) Visit(url string) {
	p.b.T.Helper()
	p.b.must(p.page.Go(url))
	p.Until(fmt.Sprintf("location.href.startsWith(%q)", url))
}

// Write types text into the focused element.
func (p *Tab) Write(text string) {
	p.b.T.Helper()
	p.b.must(p.page.Write(text))
}

// Press presses and releases a key.
func (p *Tab) Press(key string) {
	p.b.T.Helper()
	p.b.must(p.page.Press(key))
}

// Click clicks the center of an element count times.
func (p *Tab) Click(selector string, count int) {
	p.b.T.Helper()
	var at []float64
	place := p.Eval(fmt.Sprintf("(e => { e.scrollIntoView({ block: 'center' }); const b = e.getBoundingClientRect(); "+
		"return [b.x + b.width / 2, b.y + b.height / 2] })(document.querySelector(%q))", selector))
	if err := json.Unmarshal([]byte(place), &at); err != nil || len(at) != 2 {
		p.b.T.Fatalf("click %s: its position is %s, want two coordinates", selector, place)
	}
	for n := 1; n <= count; n++ {
		for _, event := range []string{"mousePressed", "mouseReleased"} {
			p.Do("Input.dispatchMouseEvent", map[string]any{"type": event, "x": at[0], "y": at[1], "button": "left", "clickCount": n}, nil)
		}
	}
}

// Eval runs a script in the page as a user gesture, and returns the result as JSON.
func (p *Tab) Eval(script string) string {
	p.b.T.Helper()
	got, err := p.page.Eval(script)
	p.b.must(err)
	return got
}

// EvalInFrame is like Eval, but runs in the page's first frame. It returns "" if the frame has no document.
func (p *Tab) EvalInFrame(script string) string {
	p.b.T.Helper()
	got, err := p.page.EvalInFrame(script)
	p.b.must(err)
	return got
}

// Until waits until the JavaScript condition is true.
func (p *Tab) Until(condition string) {
	p.b.T.Helper()
	p.b.must(p.page.Until(deadline, condition))
}

// Show sets the viewport size and the preferred color scheme, "light" or "dark".
func (p *Tab) Show(width, height int, theme string) {
	p.b.T.Helper()
	p.Do("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
	p.Do("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{{"name": "prefers-color-scheme", "value": theme}}}, nil)
}

//go:embed faults.js
var faults string

// Faults returns the page's accessibility problems in wide and narrow windows and in both themes, followed by its content security
// policy violations. It returns "" if there are none.
func (p *Tab) Faults() string {
	p.b.T.Helper()
	var found []string
	for _, width := range []int{1280, 390} {
		for _, theme := range []string{"dark", "light"} {
			p.Show(width, 800, theme)
			var wrong string
			if err := json.Unmarshal([]byte(p.Eval(faults)), &wrong); err != nil {
				p.b.T.Fatalf("read faults: %v", err)
			}
			if wrong != "" {
				found = append(found, fmt.Sprintf("%d px, %s: %s", width, theme, strings.ReplaceAll(wrong, "\n", "\n\t")))
			}
		}
	}
	return strings.Join(append(found, p.Violations()...), "\n")
}

// Violations returns the content security policy violations since the page was loaded.
func (p *Tab) Violations() []string {
	p.b.T.Helper()
	var all []string
	if err := json.Unmarshal([]byte(p.Eval("violations")), &all); err != nil {
		p.b.T.Fatalf("read violations: %v", err)
	}
	for i := range all {
		all[i] = "the policy is violated: " + all[i]
	}
	return all
}
