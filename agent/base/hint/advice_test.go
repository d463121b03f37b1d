package hint

import (
	"errors"
	"fmt"
	"testing"
)

func TestSplitSeparatesOnlyTypedAdvice(t *testing.T) {
	failed := errors.New("the server said: a; b")
	for err, want := range map[error][3]string{
		failed: {"the server said: a; b", "", ""},
		fmt.Errorf("check: %w", With(failed, "wait")): {"check: the server said: a; b", "wait", ""},
		WithPage(failed, "wait", "README.md"):         {"the server said: a; b", "wait (README.md)", "README.md"},
	} {
		if failure, next, page := Split(err); [3]string{failure, next, page} != want || !errors.Is(err, failed) {
			t.Errorf("Split(%q) = %q, %q, %q; want %q, and the error wrapped", err, failure, next, page, want)
		}
	}
}
