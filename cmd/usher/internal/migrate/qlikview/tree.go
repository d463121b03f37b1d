package qlikview

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// element is one of the file, with the line that its first tag ends on.
type element struct {
	name     string
	line     int
	text     []byte // of its own, without that of its children
	children []*element
	leads    bool // to an AddCluster, at whatever depth
}

func (e *element) value() string { return strings.TrimSpace(string(e.text)) }

// reader builds the tree. It compares tags itself: the decoder's own errors quote what
// stands in the file, and that may be part of a password.
type reader struct {
	dec   *xml.Decoder
	size  int64
	open  []*element // from the top, which is no element of the file
	count int
}

// grow reads text to its end and returns what holds its outermost elements.
func grow(text string) (*element, error) {
	top := &element{}
	r := reader{dec: xml.NewDecoder(strings.NewReader(text)), size: int64(len(text)), open: []*element{top}}
	// Whatever the declaration says: what is read here is UTF-8 already.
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
			return r.fault("a tag ends here that is not open")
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
		return r.fault(fmt.Sprintf("elements stand in each other over %d deep: is it the right file?", maxDepth))
	}
	line, _ := r.dec.InputPos()
	e := &element{name: name, line: line}
	in.children = append(in.children, e)
	if name == elementCluster {
		for _, o := range r.open {
			o.leads = true
		}
	}
	r.open = append(r.open, e)
	return nil
}

// broken says where and why the text is not well-formed.
func (r *reader) broken() error {
	if r.dec.InputOffset() >= r.size {
		return r.fault("the file ends too early")
	}
	return r.fault("this is no XML: in a text & is written &amp; and < is &lt;")
}

// fault names the line, and the element that is open there: of a password's inside nothing.
func (r *reader) fault(why string) error {
	line, _ := r.dec.InputPos()
	where := len(r.open) - 1
	if i := slices.IndexFunc(r.open, func(e *element) bool { return e.name == elementPassword }); i > 0 {
		where = i
	}
	if where == 0 {
		return fmt.Errorf("line %d: %s", line, why)
	}
	return fmt.Errorf("line %d, inside %s of line %d: %s", line, clip(r.open[where].name), r.open[where].line, why)
}

// clip keeps a text from filling the screen.
func clip(s string) string {
	const most = 64
	if len(s) <= most {
		return s
	}
	return strings.ToValidUTF8(s[:most], "") + "…"
}
