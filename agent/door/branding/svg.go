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
var inert = []string{"inkscape.org", "sodipodi.sourceforge.net", "www.w3.org/1999/02/22-rdf-syntax-ns", "creativecommons.org", "web.resource.org/cc", "purl.org/dc", "ns.adobe.com", "www.bohemiancoding.com/sketch", "www.serif.com"}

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
	return address == "" || address[0] == '#' || strings.HasPrefix(address, "data:image/png;") || strings.HasPrefix(address, "data:image/jpeg;")
}
