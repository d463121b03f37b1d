package yamlfile

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// ParseSize reads a number of bytes: 1GiB and 1G are 1024 MiB, 1GB is 1000 MB.
func ParseSize(text string) (int64, error) {
	digits := strings.TrimRight(text, " KMGTIBkmgtib")
	n, err := strconv.ParseFloat(digits, 64)
	units := map[string]float64{"": 1, "B": 1}
	for i, prefix := range []string{"K", "M", "G", "T"} {
		units[prefix], units[prefix+"IB"], units[prefix+"B"] =
			math.Pow(1024, float64(i+1)), math.Pow(1024, float64(i+1)), math.Pow(1000, float64(i+1))
	}
	unit, known := units[strings.ToUpper(strings.TrimSpace(text[len(digits):]))]
	// !(n >= 0) also rejects NaN.
	if err != nil || !known || !(n >= 0) || n*unit >= math.MaxInt64 {
		return 0, fmt.Errorf("%.32q is not a valid size", text)
	}
	return int64(n * unit), nil
}

// Size is a number of bytes that a file gives as an integer, or with a unit as for ParseSize.
type Size int64

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *Size) UnmarshalText(text []byte) error {
	n, _, err := parseInt(string(text))
	*s = Size(n)
	if err == nil || !strings.ContainsAny(string(text), "KMGTBkmgtb") {
		return err
	}
	size, err := ParseSize(string(text))
	*s = Size(size)
	return err
}
