// Package browser lets tests, benchmarks and the screenshot tool use pages in Chromium. It wraps package devtools, and turns every
// error into a test failure.
package browser

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/ushercluster/usher/scripts/kit/devtools"
)

// T is the part of testing.T that this package needs. Programs get one from Do.
type T interface {
	Helper()
	Context() context.Context
	TempDir() string
	Cleanup(f func())
	Fatalf(format string, args ...any) // does not return
}

// Browser is a running browser. It is not safe for concurrent use.
type Browser struct {
	T T // receives failures; subtests replace it
	*devtools.Browser
}

// deadline limits how long a browser runs, so that a hung test ends.
const deadline = 10 * time.Minute

// Start starts Chromium with the additional flags in more. If Chromium is not installed, it skips the test.
func Start(t T, more ...string) *Browser {
	t.Helper()
	path := devtools.Find()
	if path == "" {
		if test, ok := t.(interface{ Skip(args ...any) }); ok {
			test.Skip("chromium is not installed")
		}
		t.Fatalf("chromium is not installed")
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), deadline)
	t.Cleanup(cancel)
	b, err := devtools.Start(ctx, path, t.TempDir(), append([]string{"--hide-scrollbars"}, more...)...)
	if err != nil {
		t.Fatalf("start chromium: %v", err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return &Browser{t, b}
}

func (b *Browser) must(err error) {
	b.T.Helper()
	if err != nil {
		b.T.Fatalf("drive the browser: %v", err)
	}
}

// Open opens a page in a tab of its own.
func (b *Browser) Open(url string) *Tab {
	b.T.Helper()
	page, err := b.Browser.Open()
	b.must(err)
	p := &Tab{b, page}
	b.must(page.Before("window.violations = []; addEventListener('securitypolicyviolation', " +
		"e => violations.push(e.violatedDirective + ' ' + e.blockedURI + ' ' + e.sample))"))
	p.Visit(url)
	return p
}

// Do runs f outside a test. A call to Fatalf ends f and becomes the returned error.
func Do(ctx context.Context, f func(T)) (err error) {
	p := &program{ctx: ctx}
	defer func() {
		if r := recover(); r != nil {
			failed, ok := r.(failure)
			if !ok {
				panic(r)
			}
			err = failed
		}
		for len(p.ends) > 0 {
			last := p.ends[len(p.ends)-1]
			p.ends = p.ends[:len(p.ends)-1]
			last()
		}
	}()
	f(p)
	return nil
}

// program is the T of code that runs outside a test.
type program struct {
	ctx  context.Context
	ends []func()
}

type failure struct{ error }

func (*program) Helper()                    {}
func (p *program) Context() context.Context { return p.ctx }
func (p *program) Cleanup(f func())         { p.ends = append(p.ends, f) }
func (p *program) Fatalf(format string, args ...any) {
	panic(failure{fmt.Errorf(format, args...)})
}

func (p *program) TempDir() string {
	dir, err := os.MkdirTemp("", "usher-browser-")
	if err != nil {
		p.Fatalf("make a directory: %v", err)
	}
	p.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
