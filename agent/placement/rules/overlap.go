package rules

// Overlap reports whether some string matches both patterns.
func Overlap(a, b string) bool {
	p, q := []rune(a), []rune(b)
	// This is dynamic programming with one row per i, from the end of p. fits[j] is true if some string matches both p[i:] and
	// q[j:].
	fits := make([]bool, len(q)+1)
	for i := len(p); i >= 0; i-- {
		below := false // fits[j+1] of the previous row
		for j := len(q); j >= 0; j-- {
			before := fits[j]
			switch {
			case i == len(p) && j == len(q):
				fits[j] = true
			case i < len(p) && p[i] == '*': // the star matches nothing, or consumes one more character of q
				fits[j] = before || j < len(q) && fits[j+1]
			case j < len(q) && q[j] == '*':
				fits[j] = fits[j+1] || i < len(p) && before
			default:
				fits[j] = i < len(p) && j < len(q) && below && (p[i] == q[j] || p[i] == '?' || q[j] == '?')
			}
			below = before
		}
	}
	return fits[0]
}
