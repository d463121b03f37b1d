package branding

import (
	"fmt"
	"strings"
)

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
