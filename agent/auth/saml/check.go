package saml

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
)

// Limits for a SAML response, which any client of the door can send.
const (
	maxResponse = 256 << 10 // some 5,000 groups
	maxElements = 20_000
	maxDepth    = 32
)

// check rejects XML features that no provider uses and that could make the signed content differ from the parsed content: a DTD
// with entities, comments that split a name, or a second assertion next to the signed one.
func check(response []byte) error {
	if len(response) > maxResponse {
		return fmt.Errorf("it is larger than %d KiB", maxResponse>>10)
	}
	d := xml.NewDecoder(bytes.NewReader(response))
	elements, depth, once := 0, 0, map[string]bool{}
	for {
		token, err := d.RawToken()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		switch t := token.(type) {
		case xml.StartElement:
			depth++
			if elements++; elements > maxElements || depth > maxDepth {
				return fmt.Errorf("it has more than %d elements, or more than %d levels of nesting", maxElements, maxDepth)
			}
			name := t.Name.Local
			if name == "EncryptedAssertion" {
				name = "Assertion"
			}
			if once[name] {
				return fmt.Errorf("it has more than one %s", name)
			}
			once[name] = name == "Response" || name == "Assertion"
		case xml.EndElement:
			depth--
		case xml.Directive:
			return errors.New("it has a DTD")
		case xml.Comment:
			return errors.New("it has a comment")
		case xml.ProcInst:
			if t.Target != "xml" {
				return errors.New("it has a processing instruction")
			}
		}
	}
}
