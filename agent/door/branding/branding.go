// Package branding defines a site's appearance on the pages that usher shows to end users.
package branding

import (
	"bytes"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"html/template"
	"image/jpeg"
	"image/png"
	"io"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Keys of the branding settings.
const (
	Title  = "site.title"
	Logo   = "site.logo"
	Colour = "site.colour"
	Notice = "site.notice"
)

// Look is the branding of the cluster, or of an application that overrides it. The zero value means no branding.
type Look struct {
	Title  string       // plain text
	Logo   template.URL // a data: URL for <img>; empty if there is no logo
	Colour string       // such as #1a6b8c; empty if not set
	Notice string       // plain, untranslated text, such as a support contact
}

// In returns the branding defined by the settings in v. Use fsm.View.For to get an application's settings.
func In(v fsm.View) Look {
	l := Look{Title: fsm.SiteTitle.In(v), Notice: fsm.SiteNotice.In(v)}
	if c := fsm.SiteColour.In(v); c != "" && checkColor(c) == nil { // check again, because it is inserted into a style sheet
		l.Colour = "#" + strings.TrimPrefix(c, "#")
	}
	if logo := fsm.SiteLogo.In(v); strings.HasPrefix(logo, "data:image/") {
		l.Logo = template.URL(logo) //nolint:gosec // the setting accepts only base64 data: URLs
	}
	return l
}

// Check validates the canonical value of a branding setting. It returns nil for all other keys.
func Check(key, value string) error {
	switch key {
	case Colour:
		return checkColor(value)
	case Logo:
		return checkLogo(value)
	}
	return nil
}

// checkColor accepts #rrggbb, #rgb and the empty string. The # is optional, because it starts a comment in shells.
func checkColor(s string) error {
	digits := strings.TrimPrefix(s, "#")
	if s == "" || (len(digits) == 3 || len(digits) == 6) && strings.Trim(digits, "0123456789abcdefABCDEF") == "" {
		return nil
	}
	return fmt.Errorf("%.16q is not a valid color: use a hexadecimal value such as 1a6b8c", s)
}

// The logo is embedded in each page as a data: URL in an <img> element. This avoids a second request, which might fail if the door
// has denied the user or is shutting down. It also means that an SVG logo has no URL of its own, at which a browser would run its
// scripts.

// maxLogoSide limits the width and height in pixels, because a small file can decompress to an image too large for a browser.
const maxLogoSide = 4096

// ReadLogo validates an image and encodes it as a value for the logo setting.
func ReadLogo(b []byte) (string, error) {
	spec, _ := fsm.SchemaOf(Logo)
	if int64(len(b)) > spec.Max {
		return "", fmt.Errorf("the image is larger than %d KiB: use a smaller one", spec.Max>>10)
	}
	kind, err := kindOf(b)
	if err != nil {
		return "", err
	}
	return "data:image/" + kind + ";base64," + base64.StdEncoding.EncodeToString(b), nil
}

// checkLogo verifies that a data: URL contains an image of the declared type. The value may not have come from ReadLogo.
func checkLogo(value string) error {
	if value == "" {
		return nil
	}
	declared, text, _ := strings.Cut(strings.TrimPrefix(value, "data:image/"), ";base64,")
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return fmt.Errorf("the value is not a base64-encoded image: %w", err)
	}
	kind, err := kindOf(b)
	if err == nil && kind != declared {
		err = fmt.Errorf("the declared type is image/%s, but the content is image/%s", declared, kind)
	}
	return err
}

// kindOf detects an image's MIME subtype from its content. It returns an error if the image is not acceptable as a logo.
func kindOf(b []byte) (string, error) {
	kind, read := "", png.DecodeConfig
	switch {
	case bytes.HasPrefix(b, []byte("\x89PNG\r\n\x1a\n")):
		kind = "png"
	case bytes.HasPrefix(b, []byte("\xff\xd8\xff")):
		kind, read = "jpeg", jpeg.DecodeConfig
	default:
		return "svg+xml", checkSVG(b)
	}
	c, err := read(bytes.NewReader(b))
	switch {
	case err != nil:
		return "", fmt.Errorf("the image is corrupt: %w", err)
	case c.Width > maxLogoSide || c.Height > maxLogoSide:
		return "", fmt.Errorf("the image is %d by %d pixels, but the maximum is %d by %[3]d", c.Width, c.Height, maxLogoSide)
	}
	return kind, nil
}

// Browsers do not run scripts in an <img> element. checkSVG rejects scripts anyway, so that a logo is also safe when it is opened
// directly or embedded in another way.

const svgSpace = "http://www.w3.org/2000/svg"

// allowedElements lists the allowed SVG elements. It excludes those that run scripts, embed HTML or animate other elements, because an
// animation can turn a link into a javascript: URL.
var allowedElements = strings.Fields(`svg g defs symbol use title desc metadata style switch view
	path rect circle ellipse line polyline polygon text tspan textPath image marker pattern mask clipPath
	linearGradient radialGradient stop filter feBlend feColorMatrix feComponentTransfer feComposite feConvolveMatrix feDiffuseLighting
	feDisplacementMap feDistantLight feDropShadow feFlood feFuncA feFuncB feFuncG feFuncR feGaussianBlur feImage feMerge feMergeNode
	feMorphology feOffset fePointLight feSpecularLighting feSpotLight feTile feTurbulence`)

// inert lists the namespaces in which drawing programs store metadata. Browsers ignore them.
var inert = []string{
	"inkscape.org", "sodipodi.sourceforge.net", "www.w3.org/1999/02/22-rdf-syntax-ns", "creativecommons.org", "web.resource.org/cc",
	"purl.org/dc", "ns.adobe.com", "www.bohemiancoding.com/sketch", "www.serif.com",
}

var errNotImage = errors.New("the file is not a PNG, JPEG or SVG image")

// checkSVG returns an error unless b is an SVG image without scripts or external references.
func checkSVG(b []byte) error {
	d := xml.NewDecoder(bytes.NewReader(b))
	root := false
	for {
		t, err := d.Token()
		switch {
		case errors.Is(err, io.EOF) && root:
			return nil
		case err != nil && !bytes.Contains(b, []byte("<svg")):
			return errNotImage
		case err != nil:
			return fmt.Errorf("the SVG image is malformed: %w", err)
		}
		switch t := t.(type) {
		case xml.StartElement:
			if !root && t.Name != (xml.Name{Space: svgSpace, Local: "svg"}) {
				return errNotImage
			}
			root = true
			if err := checkElement(t); err != nil {
				return err
			}
		case xml.Directive:
			if bytes.ContainsAny(t, "[") { // may declare entities, which can expand to anything
				return errors.New("the SVG image declares entities: save it as plain SVG")
			}
		case xml.ProcInst:
			if t.Target != "xml" {
				return fmt.Errorf("the SVG image contains <?%.32s?>: save it as plain SVG", t.Target)
			}
		}
	}
}

// checkElement returns an error if an element is not allowed, has an event handler, or links to another file.
func checkElement(e xml.StartElement) error {
	if e.Name.Space != svgSpace && !slices.ContainsFunc(inert, func(part string) bool { return strings.Contains(e.Name.Space, part) }) ||
		e.Name.Space == svgSpace && !slices.Contains(allowedElements, e.Name.Local) {
		return fmt.Errorf("the SVG image contains <%.32s>, which is not allowed in a logo: save it as plain SVG or as PNG", e.Name.Local)
	}
	for _, a := range e.Attr {
		name := strings.ToLower(a.Name.Local)
		switch {
		case strings.HasPrefix(name, "on"):
			return fmt.Errorf("the SVG image has a script in %.32s: save it as plain SVG or as PNG", a.Name.Local)
		case name == "href" && !isEmbedded(a.Value):
			return fmt.Errorf("the SVG image refers to %.64q: a logo must be self-contained", a.Value)
		}
	}
	return nil
}

// isEmbedded reports whether a URL refers to an element of the same SVG image or to an embedded PNG or JPEG.
func isEmbedded(address string) bool {
	address = strings.TrimSpace(address)
	return address == "" || address[0] == '#' ||
		strings.HasPrefix(address, "data:image/png;") || strings.HasPrefix(address, "data:image/jpeg;")
}
