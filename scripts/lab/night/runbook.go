package night

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// book is the commands that a page prints: lines of its code, and code in its text.
type book struct{ lines []string }

func readBook(path string) (book, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return book{}, fmt.Errorf("read the runbook: %w", err)
	}
	return bookOf(string(text)), nil
}

var inText = regexp.MustCompile("`([^`\n]+)`")

func bookOf(page string) book {
	var b book
	code := false
	for line := range strings.Lines(page) {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "```"):
			code = !code
		case code:
			line, _, _ = strings.Cut(line, " #")
			b.lines = append(b.lines, strings.TrimSpace(line))
		default:
			for _, m := range inText.FindAllStringSubmatch(line, -1) {
				b.lines = append(b.lines, m[1])
			}
		}
	}
	return b
}

// has is an error unless the page prints the line.
func (b book) has(line string) error {
	if slices.Contains(b.lines, line) {
		return nil
	}
	return fmt.Errorf("the runbook does not say %q", line)
}

// arguments are those of a line that begins with usher, without what the shell does behind
// it. Words of the page that stand for something are replaced.
func (b book) arguments(line string, means map[string]string) ([]string, error) {
	if err := b.has(line); err != nil {
		return nil, err
	}
	words := strings.Fields(line)
	if words[0] != "usher" {
		return nil, fmt.Errorf("%q is no command of usher", line)
	}
	var out []string
	for _, w := range words[1:] {
		if w == "|" || w == ">" {
			break
		}
		if m, ok := means[w]; ok {
			w = m
		}
		out = append(out, w)
	}
	return out, nil
}

// Lines of the runbook that are gone through, and words in them that stand for others.
const (
	lineStatus      = "usher status"
	lineStop        = "systemctl stop usher"
	lineStart       = "systemctl start usher"
	lineRecover     = "usher recover"
	lineJoinToken   = "usher join-token create"
	linePurge       = "usher leave --purge"
	lineHistory     = "usher setting history"
	lineTasks       = "usher task list"
	lineSave        = "usher snapshot save FILE"
	lineInspect     = "usher snapshot inspect FILE --recovery-key-file KEY"
	lineRestore     = "usher snapshot restore FILE --recovery-key-file KEY"
	lineOver        = "usher snapshot restore FILE --over --recovery-key-file KEY"
	lineReplace     = "usher join-token create --quiet --replace bi2 > join.token"
	lineRejoin      = "usher join bi1 --join-token-file join.token"
	lineDoctor      = "usher doctor"
	lineTaskHistory = "usher task history NAME"
)

func lines() []string {
	return []string{
		lineStatus, lineStop, lineStart, lineRecover, lineJoinToken, linePurge, lineHistory, lineTasks, lineSave,
		lineInspect, lineRestore, lineOver, lineReplace, lineRejoin, lineDoctor, lineTaskHistory,
	}
}
