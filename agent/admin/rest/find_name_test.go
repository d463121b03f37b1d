package rest

import (
	"slices"
	"strings"
	"testing"
)

func TestNumbersInNamesSortByTheirValue(t *testing.T) {
	names := []string{"10", "n", "n-2", "n1", "n1-b", "n2", "n02", "n10", "n10.a2", "n10.a11", "n100", "na"}
	if !slices.IsSortedFunc(names, func(a, b string) int { return strings.Compare(NameKey(a), NameKey(b)) }) {
		t.Errorf("the keys of %q are not in that order", names)
	}
}
