//go:build linux

// Command pictures takes the manual's screenshots of the console, the portal and the built-in engine from a running demo. See
// scripts/release/screenshots.sh.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"image"
	"image/color"
	"image/draw"
	"image/png"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/ushercluster/usher/scripts/kit/browser"
)

// picture describes one screenshot. page is a console page, or a door's page if it starts with a slash.
type picture struct {
	name, page    string
	width, height int
	do            string // optional script to run first
	until         string // JavaScript condition to wait for
}

func pictures() []picture {
	return []picture{
		{"home", "", 1200, 540, "", "document.querySelector('[data-part=home]') && !document.querySelector('.todo')"},
		{"session", "sessions?search=zoe", 1200, 480, "document.querySelector('tbody a').click()", "document.querySelector('tr.open')"},
		{"drain", "nodes/node-3", 1200, 640, "document.querySelector('main a[href$=\"/drain\"]').click()", "document.querySelector('dialog')"},
		{"task", "tasks/" + nightly, 1200, 640, "", "document.querySelector('.steps')"},
		{"phone", "", 390, 760, "", "document.querySelector('[data-part=home]')"},
		{"portal", "/usher/?all=1", 1200, 760, "[...document.querySelectorAll('.star')].at(-1).click()",
			"document.readyState === 'complete' && document.querySelector('#favourites') && (scrollTo(0, 0), true)"},
		{"portal-phone", "/usher/?all=1", 390, 760, "", "document.querySelector('#favourites')"},
	}
}

const maxBytes = 150 << 10

func main() {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	onlyDemo := len(os.Args) == 4 && os.Args[3] == "demo"
	if len(os.Args) != 3 && !onlyDemo {
		fmt.Fprintln(os.Stderr, "usage: pictures USHER DIR [demo]")
		os.Exit(2)
	}

	// The demo's page gets a demo of its own, because the other pictures need a changed one.
	err := run(ctx, os.Args[1], os.Args[2], (*demonstration).takePage)
	if err == nil && !onlyDemo {
		err = run(ctx, os.Args[1], os.Args[2], (*demonstration).takeConsole)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "pictures:", err)
		os.Exit(1) //nolint:gocritic // nothing is left to cancel
	}
}

// demonstration is the JSON output of usher demo.
type demonstration struct {
	Console, Token string
	Nodes          []demoNode
}

type demoNode struct {
	API, Door string
	PID       int
}

// run starts a demo, and calls take to save its pictures in dir.
func run(ctx context.Context, usher, dir string, take func(*demonstration, context.Context, string) error) (err error) {
	cmd := exec.Command(usher, "demo", "--output", "json") //nolint:gosec // the program that was just built
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // lets it clean up; background jobs of a shell ignore SIGINT
		err = errors.Join(err, cmd.Wait())
	}()
	line, err := bufio.NewReader(out).ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("start the demonstration: %w", err)
	}
	var demo demonstration
	if err := json.Unmarshal(line, &demo); err != nil {
		return fmt.Errorf("read what the demonstration says: %w", err)
	}
	return take(&demo, ctx, dir)
}

// takeConsole saves the pictures of the console and the portal.
func (d *demonstration) takeConsole(ctx context.Context, dir string) error {
	if err := d.work(ctx); err != nil {
		return err
	}
	return browser.Do(ctx, func(t browser.T) {
		p := browser.Start(t).Open(d.Console)
		p.Eval("document.querySelector('form button').click()")
		p.Until("document.querySelector('[data-part=home]')")
		for _, s := range pictures() {
			p.Show(s.width, s.height, "light")
			if strings.HasPrefix(s.page, "/") {
				p.Visit(d.Nodes[0].Door + s.page)
			} else {
				p.Visit(d.Nodes[0].API + "/console/" + s.page)
			}
			if s.do != "" {
				p.Eval("setTimeout(() => " + s.do + ", 0)")
			}
			p.Until(s.until)
			p.Eval("document.activeElement.blur()")
			if err := save(p, filepath.Join(dir, s.name+".png"), false); err != nil {
				t.Fatalf("take the picture %s: %v", s.name, err)
			}
		}
	})
}

// save writes a compressed screenshot of the tab to file. fewColors makes that of a long page small enough.
func save(p *browser.Tab, file string, fewColors bool) error {
	var shot struct{ Data string }
	p.Do("Page.captureScreenshot", map[string]any{"format": "png"}, &shot)
	b, err := base64.StdEncoding.DecodeString(shot.Data)
	if err != nil {
		return err
	}
	picture, err := png.Decode(bytes.NewReader(b))
	if err != nil {
		return err
	}
	if fewColors {
		picture = withPalette(picture)
	}
	var small bytes.Buffer
	if err := (&png.Encoder{CompressionLevel: png.BestCompression}).Encode(&small, picture); err != nil {
		return err
	}
	if small.Len() > maxBytes {
		return fmt.Errorf("it has %d bytes, more than %d", small.Len(), maxBytes)
	}
	fmt.Printf("%s: %d bytes\n", file, small.Len())
	return os.WriteFile(file, small.Bytes(), 0o644) //nolint:gosec // the screenshots are public
}

// withPalette reduces a picture to its 256 most frequent colors. The others occur only at the edges of letters and shapes.
func withPalette(m image.Image) image.Image {
	counts := map[color.Color]int{}
	for y := range m.Bounds().Dy() {
		for x := range m.Bounds().Dx() {
			counts[m.At(x, y)]++
		}
	}

	colors := slices.SortedFunc(maps.Keys(counts), func(a, b color.Color) int { return counts[b] - counts[a] })
	out := image.NewPaletted(m.Bounds(), colors[:min(len(colors), 256)])
	draw.Draw(out, m.Bounds(), m, image.Point{}, draw.Src)
	return out
}
