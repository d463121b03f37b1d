package rules

// Overlap reports whether some text fits both patterns.
func Overlap(a, b string) bool {
	p, q := []rune(a), []rune(b)
	// fits[j] says whether what is left of p and q[j:] have a text in common; row by row, from the end of p.
	fits := make([]bool, len(q)+1)
	for i := len(p); i >= 0; i-- {
		below := false // fits[j+1] of the row before
		for j := len(q); j >= 0; j-- {
			before := fits[j]
			switch {
			case i == len(p) && j == len(q):
				fits[j] = true
			case i < len(p) && p[i] == '*': // it stands for nothing, or for one more of q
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
