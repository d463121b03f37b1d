package saml

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
)

// Bounds of a document, which whoever reaches the door can send.
const (
	maxResponse = 256 << 10 // some 5,000 groups
	maxElements = 20_000
	maxDepth    = 32
)

// check refuses what no provider sends, and what could mean one thing to who signs and another to who reads: a DTD with its
// entities, comments that cut a name in two, a second assertion beside the signed one.
func check(response []byte) error {
	if len(response) > maxResponse {
		return fmt.Errorf("it has more than %d KiB", maxResponse>>10)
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
				return fmt.Errorf("it has more than %d elements, or more than %d in each other", maxElements, maxDepth)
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
