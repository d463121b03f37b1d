package branding

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// Browsers run no script in a picture. checkSVG makes sure all the same that there is none: whoever looks at a logo by itself, or
// shows it in another way, is safe, too.

const svgSpace = "http://www.w3.org/2000/svg"

// drawing are the elements of SVG that draw. What is missing runs scripts, holds HTML, or changes the others over time, as a link
// of which an animation makes javascript:.
var drawing = strings.Fields(`svg g defs symbol use title desc metadata style switch view
	path rect circle ellipse line polyline polygon text tspan textPath image marker pattern mask clipPath
	linearGradient radialGradient stop filter feBlend feColorMatrix feComponentTransfer feComposite feConvolveMatrix feDiffuseLighting
	feDisplacementMap feDistantLight feDropShadow feFlood feFuncA feFuncB feFuncG feFuncR feGaussianBlur feImage feMerge feMergeNode
	feMorphology feOffset fePointLight feSpecularLighting feSpotLight feTile feTurbulence`)

// inert are the namespaces in which drawing programs keep notes; browsers do nothing with them.
var inert = []string{"inkscape.org", "sodipodi.sourceforge.net", "www.w3.org/1999/02/22-rdf-syntax-ns", "creativecommons.org", "web.resource.org/cc", "purl.org/dc", "ns.adobe.com", "www.bohemiancoding.com/sketch", "www.serif.com"}

var errNoPicture = errors.New("this is no PNG, JPEG or SVG picture")

// checkSVG accepts a drawing without scripts, and without addresses of anything else.
func checkSVG(b []byte) error {
	d := xml.NewDecoder(bytes.NewReader(b))
	root := false
	for {
		t, err := d.Token()
		switch {
		case errors.Is(err, io.EOF) && root:
			return nil
		case err != nil && !bytes.Contains(b, []byte("<svg")):
			return errNoPicture
		case err != nil:
			return fmt.Errorf("the SVG picture is broken: %w", err)
		}
		switch t := t.(type) {
		case xml.StartElement:
			if !root && t.Name != (xml.Name{Space: svgSpace, Local: "svg"}) {
				return errNoPicture
			}
			root = true
			if err := checkElement(t); err != nil {
				return err
			}
		case xml.Directive:
			if bytes.ContainsAny(t, "[") { // with entities, which stand for anything
				return errors.New("the SVG picture declares entities: save it as plain SVG")
			}
		case xml.ProcInst:
			if t.Target != "xml" {
				return fmt.Errorf("the SVG picture has <?%.32s?>: save it as plain SVG", t.Target)
			}
		}
	}
}

func checkElement(e xml.StartElement) error {
	if e.Name.Space != svgSpace && !slices.ContainsFunc(inert, func(part string) bool { return strings.Contains(e.Name.Space, part) }) ||
		e.Name.Space == svgSpace && !slices.Contains(drawing, e.Name.Local) {
		return fmt.Errorf("the SVG picture has <%.32s>, which a logo must not have: save it as plain SVG, or as PNG", e.Name.Local)
	}
	for _, a := range e.Attr {
		name := strings.ToLower(a.Name.Local)
		switch {
		case strings.HasPrefix(name, "on"):
			return fmt.Errorf("the SVG picture has a script in %.32s: save it as plain SVG, or as PNG", a.Name.Local)
		case name == "href" && !isWithin(a.Value):
			return fmt.Errorf("the SVG picture refers to %.64q: a logo must have all in itself", a.Value)
		}
	}
	return nil
}

// isWithin reports whether an address is of a part of the drawing, or of pixels that it holds.
func isWithin(address string) bool {
	address = strings.TrimSpace(address)
	return address == "" || address[0] == '#' || strings.HasPrefix(address, "data:image/png;") || strings.HasPrefix(address, "data:image/jpeg;")
}
