package licenses

import (
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func seatAssignList(c *command.Call, path string) error {
	file, err := c.ReadImport(path, api.MaxSeatList)
	if err != nil {
		return err
	}
	users, err := parseNames(file)
	if err != nil {
		return command.Failed("write one name on each line; no seat was assigned", "%s: %w", path, err)
	}

	done, err := c.Request(func(ctx context.Context) (api.AssignedSeats, error) {
		return c.API.AssignSeats(ctx, api.SeatHolders{Users: users, Document: c.CLI.String("document")})
	})
	if err != nil {
		return err
	}
	return c.Print(done, func(o *output.Printer) {
		kind := "named seat"
		if c.CLI.IsSet("document") {
			kind = "document seat"
		}
		o.Line("%s assigned; %s already had one; the list goes from %s to %s",
			output.Plural(done.Assigned, kind), output.Plural(done.Held, "user"), users[0], users[len(users)-1])
	})
}

// heading matches what exports from spreadsheets and directories put above a column of names, once its spaces are removed. It must not use
// up a seat.
var heading = regexp.MustCompile(
	`(?i)^((user|account|login|logon|display|samaccount|userprincipal|benutzer|e?-?mail)[_-]?(s|id|name|ad+resse?)?|names?|upn|uid)$`)

// cellError matches a line with a spreadsheet's error, such as #N/A or #REF!, which would otherwise be skipped as a comment.
var cellError = regexp.MustCompile(`(?m)^#(N/A|NV|[A-Z/0]+[!?])[ \t\r]*$`)

// comment matches a line with a comment, and captures what precedes it. Within quotation marks or a word, as in the names of Entra ID's
// guests, # is part of the name.
var comment = regexp.MustCompile(`(?m)^((?:"[^"\n]*"|[^"\n])*?)(?:^|[ \t]+)#.*`)

// parseNames reads a file with a name on each line, which may be a spreadsheet's only column. It skips empty lines and comments.
func parseNames(file []byte) (names []string, _ error) {
	text, err := charset.Text(file)
	if err != nil {
		return nil, err
	}

	text = strings.ReplaceAll(text, "\ufeff", "") // Joined files have several byte order marks.
	if at := cellError.FindStringIndex(text); at != nil {
		return nil, fmt.Errorf("line %d, %q, is a spreadsheet's error", 1+strings.Count(text[:at[0]], "\n"), strings.TrimSpace(text[at[0]:at[1]]))
	}

	r := csv.NewReader(strings.NewReader(comment.ReplaceAllString(text, "$1")))
	r.FieldsPerRecord, r.TrimLeadingSpace = -1, true
	for {
		fields, err := r.Read()
		switch {
		case errors.Is(err, io.EOF) && len(names) == 0:
			return nil, errors.New("the file has no names")
		case errors.Is(err, io.EOF):
			return names, nil
		case err != nil:
			return nil, err
		}

		line, _ := r.FieldPos(0)
		name := strings.TrimSpace(fields[0])
		if len(fields) > 1 || strings.ContainsAny(name, ";\t\n") {
			return nil, fmt.Errorf("line %d has several columns; a name with a comma needs quotation marks", line)
		}
		if name == "" {
			continue
		}

		if why := whyNoName(name, len(names) == 0); why != "" {
			return nil, fmt.Errorf("line %d, %.64q, %s", line, name, why)
		}
		names = append(names, name)
	}
}

// whyNoName says why a line cannot be a user's name, or returns "".
func whyNoName(line string, isFirst bool) string {
	// Some scripts need the two joiners.
	isInvisible := func(r rune) bool { return unicode.Is(unicode.Cf, r) && !unicode.Is(unicode.Join_Control, r) }
	isAlphanumeric := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

	switch {
	case heading.MatchString(strings.ReplaceAll(line, " ", "")), isFirst && strings.HasSuffix(strings.ToLower(line), "name"):
		return "looks like a heading; remove it, and assign a user of that name separately"
	case strings.ContainsFunc(line, unicode.IsControl):
		return "has a control character"
	case strings.ContainsFunc(line, isInvisible):
		return "has an invisible character"
	case !strings.ContainsFunc(line, isAlphanumeric):
		return "has no letter or digit"
	case len(line) > user.MaxName:
		return fmt.Sprintf("is longer than %d bytes", user.MaxName)
	}
	return ""
}
