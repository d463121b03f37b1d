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
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

const maxSeatList = 4 << 20 // bytes

func seatAssignList(c *command.Call, path string) error {
	file, err := c.ReadImport(path, maxSeatList)
	if err != nil {
		return err
	}
	users, err := parseNames(file)
	if err != nil {
		return command.Failed("write one name on each line; no seat was assigned", "%s: %w", path, err)
	}

	done, err := command.Request(c, func(ctx context.Context) (api.AssignedSeats, error) {
		return c.API.AssignSeats(ctx, api.SeatHolders{Users: users, Document: c.CLI.String("document")})
	})
	if err != nil {
		return err
	}
	return c.Print(done, func(o *output.Printer) {
		o.Line("%s assigned; %s already had one", output.Plural(done.Assigned, "seat"), output.Plural(done.Held, "user"))
	})
}

// heading matches what exports from spreadsheets and directories put above a column of names. It must not use up a seat.
var heading = regexp.MustCompile(`(?i)^((user|account|login|samaccount|userprincipal|benutzer|e?-?mail)[ _-]?(s|id|name|ad+resse?)?|names?|upn)$`)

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
		switch name := strings.TrimSpace(fields[0]); {
		case len(fields) > 1 || strings.ContainsAny(name, ";\t\n"):
			return nil, fmt.Errorf("line %d has several columns; a name with a comma needs quotation marks", line)
		case heading.MatchString(name):
			return nil, fmt.Errorf("line %d, %q, looks like a heading; remove it, and assign a user of that name separately", line, name)
		case strings.ContainsFunc(name, unicode.IsControl):
			return nil, fmt.Errorf("line %d, %q, has a control character", line, name)
		case name != "":
			names = append(names, name)
		}
	}
}
