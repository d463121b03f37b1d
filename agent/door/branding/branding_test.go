package branding

import (
	"bytes"
	"encoding/base64"
	"image"
	"image/jpeg"
	"image/png"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func pictures(t testing.TB, side int) (asPNG, asJPEG []byte) {
	t.Helper()
	var p, j bytes.Buffer
	m := image.NewGray(image.Rect(0, 0, side, 1))
	testkit.OK(t, png.Encode(&p, m))
	testkit.OK(t, jpeg.Encode(&j, m, nil))
	return p.Bytes(), j.Bytes()
}

const svg = `<svg xmlns="http://www.w3.org/2000/svg" xmlns:xlink="http://www.w3.org/1999/xlink" viewBox="0 0 1 1">`

func TestReadLogoAcceptsOnlySafeImages(t *testing.T) {
	p, j := pictures(t, 3)
	wide, _ := pictures(t, maxLogoSide+1)
	html := `<script xmlns="http://www.w3.org/1999/xhtml">alert(1)</script>`
	for name, c := range map[string]struct{ picture, kind, problem string }{
		"png":      {string(p), "png", ""},
		"jpeg":     {string(j), "jpeg", ""},
		"svg":      {`<?xml version="1.0" encoding="UTF-8"?><!DOCTYPE svg PUBLIC "-//W3C//DTD SVG 1.1//EN" "x">` + svg + `<defs><path id="a" d="M0 0"/></defs><use xlink:href="#a"/></svg>`, "svg+xml", ""},
		"inkscape": {strings.Replace(svg, "<svg", `<svg xmlns:s="http://sodipodi.sourceforge.net/DTD/sodipodi-0.dtd"`, 1) + `<s:namedview pagecolor="#fff"/></svg>`, "svg+xml", ""},

		"a GIF":                 {"GIF89a", "", "not a PNG"},
		"nothing":               {"", "", "not a PNG"},
		"a page":                {"<!doctype html><script>alert(1)</script>", "", "not a PNG"},
		"an SVG inside a page":  {`<html xmlns="http://www.w3.org/1999/xhtml">` + svg + "</svg></html>", "", "not a PNG"},
		"half a png":            {string(p[:20]), "", "corrupt"},
		"a huge one":            {string(wide), "", "pixels"},
		"too many bytes":        {strings.Repeat("x", 33<<10), "", "smaller"},
		"script":                {svg + "<script>alert(1)</script></svg>", "", "<script>"},
		"a script of HTML":      {svg + html + "</svg>", "", "<script>"},
		"HTML in it":            {svg + "<foreignObject>" + html + "</foreignObject></svg>", "", "<foreignObject>"},
		"HTML in the metadata":  {svg + "<metadata>" + html + "</metadata></svg>", "", "<script>"},
		"a handler":             {svg + `<path OnClick="alert(1)"/></svg>`, "", "OnClick"},
		"a handler of the root": {strings.Replace(svg, "<svg", `<svg onload="alert(1)"`, 1) + `</svg>`, "", "onload"},
		"a link":                {svg + `<a xlink:href="javascript:alert(1)"/></svg>`, "", "<a>"},
		"javascript":            {svg + `<use href=" JavaScript:alert(1)"/></svg>`, "", "self-contained"},
		"another file":          {svg + `<image href="https://example.com/spy.png"/></svg>`, "", "self-contained"},
		"an embedded SVG":       {svg + `<image href="data:image/svg+xml;base64,AAAA"/></svg>`, "", "self-contained"},
		"an animation":          {svg + `<set attributeName="href" to="javascript:alert(1)"/></svg>`, "", "<set>"},
		"entities":              {`<!DOCTYPE svg [<!ENTITY a "<script>">]>` + svg + `&a;</svg>`, "", "entities"},
		"a style sheet":         {`<?xml-stylesheet href="x.xsl" type="text/xsl"?>` + svg + `</svg>`, "", "xml-stylesheet"},
		"not closed":            {svg, "", "malformed"},
		"in Latin-1":            {`<?xml version="1.0" encoding="iso-8859-1"?>` + svg + "</svg>", "", "malformed"},
	} {
		value, err := ReadLogo([]byte(c.picture))
		if c.problem != "" {
			if err == nil || !strings.Contains(err.Error(), c.problem) {
				t.Errorf("%s: ReadLogo = %v, want an error with %q", name, err, c.problem)
			}
			continue
		}
		if err != nil || !strings.HasPrefix(value, "data:image/"+c.kind+";base64,") {
			t.Errorf("%s: ReadLogo = %.40s, %v; want a data: URL of image/%s", name, value, err, c.kind)
		}
		if err := Check(Logo, value); err != nil {
			t.Errorf("%s: Check of ReadLogo's result = %v, want nil", name, err)
		}
		mislabeled := "data:image/png;base64," + base64.StdEncoding.EncodeToString([]byte(c.picture))
		if c.kind != "png" && Check(Logo, mislabeled) == nil {
			t.Errorf("%s: Check accepts the image as a PNG, want an error", name)
		}
	}
}

func TestCheckAcceptsOnlyHexadecimalColors(t *testing.T) {
	for colour, good := range map[string]bool{
		"": true, "#1a6B8c": true, "#abc": true, "1a6b8c": true,
		"red": false, "#": false, "##abc": false, "#12345": false, "#1234567": false, "#xyzxyz": false, "}</sty": false,
	} {
		if (Check(Colour, colour) == nil) != good {
			t.Errorf("Check(%q) = %v, want accepted = %v", colour, Check(Colour, colour), good)
		}
	}
	if err := Check(Title, "<b>"); err != nil {
		t.Error(err)
	}
}

// An accepted logo never contains executable content.
func FuzzReadLogo(f *testing.F) {
	p, j := pictures(f, 3)
	f.Add(p)
	f.Add(j)
	f.Add([]byte(svg + "<path/></svg>"))
	f.Add([]byte(svg + `<use href="#a"/><script/></svg>`))
	f.Fuzz(func(t *testing.T, b []byte) {
		value, err := ReadLogo(b)
		if err != nil {
			return
		}
		if err := Check(Logo, value); err != nil {
			t.Errorf("Check of ReadLogo(%q) = %v, want nil", b, err)
		}
		quoted := bytes.Contains(b, []byte("<!--")) || bytes.Contains(b, []byte("CDATA"))
		if strings.HasPrefix(value, "data:image/svg") && bytes.Contains(bytes.ToLower(b), []byte("<script")) && !quoted {
			t.Errorf("ReadLogo(%q) accepts a script, want an error", b)
		}
	})
}
