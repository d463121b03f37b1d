package qlikview

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/excerpt"
)

// element is an XML element. line is the line on which its start tag ends.
type element struct {
	name       string
	line       int
	text       []byte // excludes the text of child elements
	children   []*element
	hasCluster bool // the element has an AddCluster descendant
}

func (e *element) value() string { return strings.TrimSpace(string(e.text)) }

// reader builds the element tree. It matches start and end tags itself, because the decoder's errors quote the file and could
// reveal part of a password.
type reader struct {
	dec   *xml.Decoder
	size  int64
	open  []*element // stack of open elements; the first is an artificial root
	count int
}

// parseTree parses text and returns an artificial root that contains its top-level elements.
func parseTree(text string) (*element, error) {
	top := &element{}
	r := reader{dec: xml.NewDecoder(strings.NewReader(text)), size: int64(len(text)), open: []*element{top}}
	// Ignore the declared encoding: the text has already been converted to UTF-8.
	r.dec.CharsetReader = func(_ string, in io.Reader) (io.Reader, error) { return in, nil }
	for {
		token, err := r.dec.RawToken()
		switch {
		case errors.Is(err, io.EOF) && len(r.open) == 1:
			return top, nil
		case err != nil:
			return nil, r.broken()
		}
		if err := r.takeToken(token); err != nil {
			return nil, err
		}
	}
}

func (r *reader) takeToken(token xml.Token) error {
	inner := r.open[len(r.open)-1]
	switch t := token.(type) {
	case xml.StartElement:
		return r.openElement(inner, t.Name.Local)
	case xml.EndElement:
		if t.Name.Local != inner.name || len(r.open) == 1 {
			return r.fault("this end tag has no matching start tag")
		}
		r.open = r.open[:len(r.open)-1]
	case xml.CharData:
		inner.text = append(inner.text, t...)
	}
	return nil
}

func (r *reader) openElement(in *element, name string) error {
	if r.count++; r.count > maxElements {
		return r.fault(fmt.Sprintf("there are over %d elements: is it the right file?", maxElements))
	}
	if len(r.open) > maxDepth {
		return r.fault(fmt.Sprintf("elements are nested more than %d deep: is it the right file?", maxDepth))
	}
	line, _ := r.dec.InputPos()
	e := &element{name: name, line: line}
	in.children = append(in.children, e)
	if name == elementCluster {
		for _, o := range r.open {
			o.hasCluster = true
		}
	}
	r.open = append(r.open, e)
	return nil
}

// broken returns an error that says where and why the XML is malformed.
func (r *reader) broken() error {
	if r.dec.InputOffset() >= r.size {
		return r.fault("the file is truncated")
	}
	return r.fault("invalid XML: in text, write & as &amp; and < as &lt;")
}

// fault returns an error that names the current line and the enclosing element. It never names anything inside a password.
func (r *reader) fault(why string) error {
	line, _ := r.dec.InputPos()
	where := len(r.open) - 1
	if i := slices.IndexFunc(r.open, func(e *element) bool { return strings.HasSuffix(e.name, elementPassword) }); i > 0 {
		where = i
	}
	if where == 0 {
		return fmt.Errorf("line %d: %s", line, why)
	}
	return fmt.Errorf("line %d, inside %s of line %d: %s", line, clip(r.open[where].name), r.open[where].line, why)
}

// clip shortens s to 64 bytes for display.
func clip(s string) string { return excerpt.Of(s, 64) }
