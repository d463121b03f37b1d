package browser

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/scripts/devtools"
)

// Tab is one page. What it cannot do fails its browser's test.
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

// Visit goes to another page and waits until it is there.
func (p *Tab) Visit(url string) {
	p.b.T.Helper()
	p.b.must(p.page.Go(url))
	p.Until(fmt.Sprintf("location.href.startsWith(%q)", url))
}

// Write types a text where the focus is.
func (p *Tab) Write(text string) {
	p.b.T.Helper()
	p.b.must(p.page.Write(text))
}

// Press presses a key and lets go of it.
func (p *Tab) Press(key string) {
	p.b.T.Helper()
	p.b.must(p.page.Press(key))
}

// Click clicks in the middle of an element, several times if count says so.
func (p *Tab) Click(selector string, count int) {
	p.b.T.Helper()
	var at []float64
	place := p.Eval(fmt.Sprintf("(e => { e.scrollIntoView({ block: 'center' }); const b = e.getBoundingClientRect(); return [b.x + b.width / 2, b.y + b.height / 2] })(document.querySelector(%q))", selector))
	if err := json.Unmarshal([]byte(place), &at); err != nil || len(at) != 2 {
		p.b.T.Fatalf("click %s: it is at %s", selector, place)
	}
	for n := 1; n <= count; n++ {
		for _, event := range []string{"mousePressed", "mouseReleased"} {
			p.Do("Input.dispatchMouseEvent", map[string]any{"type": event, "x": at[0], "y": at[1], "button": "left", "clickCount": n}, nil)
		}
	}
}

// Eval runs a script in the page, as if somebody had clicked, and returns what it comes to, as JSON.
func (p *Tab) Eval(script string) string {
	p.b.T.Helper()
	got, err := p.page.Eval(script)
	p.b.must(err)
	return got
}

// EvalInFrame is Eval in the first frame of the page; "" while that has no page.
func (p *Tab) EvalInFrame(script string) string {
	p.b.T.Helper()
	got, err := p.page.EvalInFrame(script)
	p.b.must(err)
	return got
}

// Until asks until a condition holds.
func (p *Tab) Until(condition string) {
	p.b.T.Helper()
	p.b.must(p.page.Until(deadline, condition))
}

// Show gives the tab a width and the system a theme, light or dark.
func (p *Tab) Show(width, height int, theme string) {
	p.b.T.Helper()
	p.Do("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
	p.Do("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{{"name": "prefers-color-scheme", "value": theme}}}, nil)
}

//go:embed faults.js
var faults string

// Faults says what is wrong with the page for those who see, hear or touch it, wide and narrow, light and dark, and how it has
// violated its policy; "" for nothing.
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

// Violations are those of the page's policy since it was opened.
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
