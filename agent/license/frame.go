package license

import (
	"fmt"
	"regexp"
	"strings"
)

// The vendor's files have extra lines before and after the attributes:
//
//	1600000000000123             the serial number, on the first line
//	PRODUCTLEVEL;50;;2026-12-31
//	AAAA-BBBB-CCCC-DDDD-EEEE     a check code, on the last line
//
// The algorithm of the check code is not public, so the code is kept but not verified.

// frame classifies the lines that surround the attributes.
type frame int

const (
	frameNone    frame = iota // an attribute line
	frameKnown                // serial number, check or column names
	frameUnknown              // an unrecognized first line
)

func frameOf(text string, first, last bool) frame {
	text = strings.TrimSpace(text)
	switch {
	case isColumnNames(text):
		return frameKnown
	case strings.Contains(text, ";"):
		return frameNone
	case last && !first && isCheck(text):
		return frameKnown
	case first && isSerial(text):
		return frameKnown
	case first:
		return frameUnknown
	}
	return frameNone
}

// isColumnNames recognizes the names of the four columns, as documentation and spreadsheets have them.
func isColumnNames(text string) bool {
	return strings.EqualFold(strings.ReplaceAll(text, " ", ""), "ATTRIBUTE;VALUE;VALID_FROM;VALID_TO")
}

// isRemark recognizes lines such as "Not for resale;see contract;;" by the spaces in their first column, which
// attributes do not have. What follows may be anything.
func isRemark(column string) bool { return strings.ContainsAny(strings.TrimSpace(column), " \u00A0") }

func isCheck(text string) bool {
	return regexp.MustCompile(`^[0-9A-Za-z]{4}(-[0-9A-Za-z]{4}){4}$`).MatchString(text)
}

func isSerial(text string) bool {
	return regexp.MustCompile(`^[0-9]{4}([ -]?[0-9]{4}){3}$`).MatchString(text)
}

// noSemicolon is the error for a line that should be an attribute.
func noSemicolon(text string) error {
	switch text = strings.TrimSpace(text); {
	case isCheck(text):
		return fmt.Errorf("%s is the check that ends a license file, and more lines follow: are these two files?", quote(text))
	case regexp.MustCompile(`^[0-9A-Z]{4}(-[0-9A-Z]{1,4}){1,3}-?$`).MatchString(text):
		return fmt.Errorf("%s is not a whole check line, which has five groups of four: the end of the file is missing", quote(text))
	}
	return fmt.Errorf("%s has no semicolon: write ATTRIBUTE;VALUE", quote(text))
}
