package branding

import (
	"fmt"
	"strings"
)

// Check judges a value of one of the settings, in its canonical form; others are not its business.
func Check(key, value string) error {
	switch key {
	case Colour:
		return checkColour(value)
	case Logo:
		return checkLogo(value)
	}
	return nil
}

// checkColour accepts #rrggbb, #rgb and nothing, also without the #, which begins a comment in shells.
func checkColour(s string) error {
	digits := strings.TrimPrefix(s, "#")
	if s == "" || (len(digits) == 3 || len(digits) == 6) && strings.Trim(digits, "0123456789abcdefABCDEF") == "" {
		return nil
	}
	return fmt.Errorf("%.16q is no colour: write it like 1a6b8c", s)
}
