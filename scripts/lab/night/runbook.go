package night

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// book holds the commands in the runbook's code blocks and inline code.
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

// has returns an error unless the runbook contains line.
func (b book) has(line string) error {
	if slices.Contains(b.lines, line) {
		return nil
	}
	return fmt.Errorf("the runbook does not say %q", line)
}

// arguments returns the arguments of an usher command from the runbook, without shell redirections. means maps the runbook's
// placeholders to actual values.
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

// The runbook's commands that the scenarios run, including their placeholders.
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
