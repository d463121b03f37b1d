package console

import (
	"fmt"
	"html/template"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
)

// licensePage shows the license's validity and the use of its seats.
type licensePage struct {
	*view
	License api.License
	Seats   []api.Seat
	More    string // URL of the next page of seats
	History []api.LicenseEntry
	Pace    []string // sentences about the rate at which seats are being assigned
}

func license(v *request) (*pageModel, error) {
	l, err := v.api.License(v.ctx())
	if err != nil {
		return nil, err
	}
	seats, err := v.api.Seats(v.ctx(), api.SeatFilter{User: v.Query("user")}, api.Page(pageSize, v.Query("after")))
	if err != nil {
		return nil, err
	}
	history, err := v.api.LicenseHistory(v.ctx(), api.Page(pageSize, ""))
	if err != nil {
		return nil, err
	}
	p := &licensePage{view: &v.view, License: l, Seats: seats.Items, History: history.Items}
	if seats.Next != "" {
		p.More = v.With("after", seats.Next)
	}
	if err := p.loadForecast(); err != nil {
		return nil, err
	}
	buttons := []button{{Name: v.T("Apply license"), Href: at("apply-license"), Needs: "license", Class: "main"}}
	if l.Standing != "none" {
		buttons = []button{
			{Name: v.T("Update license"), Href: at("apply-license"), Needs: "license", Class: "main"},
			{Name: v.T("Download"), Href: at("license.lef"), Page: true},
			{Name: v.T("Remove"), Href: at("remove-license"), Needs: "license"},
		}
	}
	return &pageModel{
		Title: v.T("License"), Lead: v.standing(l), Parts: []string{"license", "license-history"}, Data: p, Buttons: v.buttons(buttons...),
	}, nil
}

// CanAssign reports whether the license has seats that can be assigned to a user.
func (p *licensePage) CanAssign() bool {
	return slices.ContainsFunc(p.License.Seats, func(s api.SeatUse) bool { return s.Owned > 0 && (s.Kind == "named" || s.Kind == "document") })
}

// paceDays is the number of past days on which the seat forecast is based.
const paceDays = 30

// loadForecast forecasts when the named seats will run out, and stores the text in p.Pace.
func (p *licensePage) loadForecast() error {
	i := slices.IndexFunc(p.License.Seats, func(s api.SeatUse) bool { return s.Kind == "named" && s.Owned > 0 })
	if i < 0 {
		return nil
	}
	days, err := p.api.SeatDays(p.ctx())
	taken, before := 0, p.Now.UTC().AddDate(0, 0, -paceDays).Format(time.DateOnly)
	for _, d := range days.Items {
		if d.Kind == "named" && d.Day > before {
			taken += d.Taken
		}
	}
	p.Pace = []string{p.T("Named seats assigned in the last %d days: %s.", paceDays, p.Number(taken))}
	if free := p.License.Seats[i].Free; taken > 0 && free > 0 {
		p.Pace = append(p.Pace, p.T("At this rate, seats will run out: %s.", p.Day(p.Now.AddDate(0, 0, free*paceDays/taken))))
	}
	return err
}

// standing describes the license's status and its effect on users.
func (v *request) standing(l api.License) string {
	switch l.Standing {
	case "none":
		return v.T("No license is applied. Users do not need seats.")
	case "expired":
		return v.T("The license expired on %s. New sessions are refused; open sessions continue.", v.Day(l.Until))
	case "not_yet_valid":
		return v.T("The license becomes valid on %s. Until then, new sessions are refused.", v.Day(l.Begins))
	case "ending":
		if l.Ends.Equal(l.Until) {
			return v.T("The license expires on %s, %s. After that, new sessions are refused; open sessions continue.", v.Day(l.Until),
				v.In(l.Until))
		}
		return v.T("Part of the license expires on %s, %s. Open sessions will continue.", v.Day(l.Ends), v.In(l.Ends))
	}
	if l.Until.IsZero() {
		return v.T("The license is valid and does not expire.")
	}
	return v.T("The license is valid until %s.", v.Day(l.Until))
}

// SeatKind returns the display name of a seat type.
func (v *view) SeatKind(kind string) string {
	switch kind {
	case "named":
		return v.T("Named")
	case "document":
		return v.T("Document")
	case "session":
		return v.T("Session")
	case "usage":
		return v.T("Usage")
	}
	return kind
}

// SeatMeter draws the usage bar for a seat type.
func (v *view) SeatMeter(s api.SeatUse) template.HTML {
	if s.Owned == 0 {
		return ""
	}
	return meter((s.Taken-s.Returning)*1000/s.Owned, s.Returning*1000/s.Owned, 950)
}

// ByGroup returns the group through which a seat was assigned, or "" if there is none.
func (p *licensePage) ByGroup(s api.Seat) string {
	group, ok := strings.CutPrefix(s.By, "group:")
	if !ok {
		return ""
	}
	return group
}

// LastSeen returns when the seat was last used, or "" if that is unknown.
func (p *licensePage) LastSeen(s api.Seat) string {
	switch {
	case s.Sessions > 0:
		return p.T("now")
	case !s.Used.IsZero():
		return p.When(s.Used)
	case s.State == api.SeatAssigned:
		return p.T("not yet")
	}
	return ""
}

// SeatMap draws the seat map for a seat type.
func (p *licensePage) SeatMap(s api.SeatUse) template.HTML {
	return seatMap(p.T("%d seats: %d used, %d pending release, %d free", s.Owned, s.Taken-s.Returning, s.Returning, s.Free), s)
}

// seatMap draws rows of seats, as in a theater. Above 2,500 seats, each drawn seat represents several.
func seatMap(altText string, s api.SeatUse) template.HTML {
	const inRow, most = 25, 2500
	each := (s.Owned + most - 1) / most
	if s.Owned <= 0 {
		return ""
	}
	all := (s.Owned + each - 1) / each
	taken, back := (s.Taken-s.Returning+each-1)/each, s.Returning/each
	var b strings.Builder
	fmt.Fprintf(&b, `<svg class="house" viewBox="0 0 706 %d" role="img" aria-label="%s">`, (all+inRow-1)/inRow*21+26,
		template.HTMLEscapeString(altText))
	for i := range all {
		x := 12 + i%inRow*26
		switch column := i % inRow; { // Shift the columns to leave two aisles between the seats, as in a theater.
		case column >= 19:
			x += 36
		case column >= 6:
			x += 18
		}
		bow := float64(x+8-353) / 333
		class := "seat"
		switch {
		case i >= taken+back:
			class = "seat free"
		case i >= taken:
			class = "seat back"
		}
		fmt.Fprintf(&b, `<path class="%s" d="M%d %.1fh16v8a5 5 0 0 1-5 5h-6a5 5 0 0 1-5-5z"/>`,
			class, x, 8+float64(i/inRow*21)+math.Round(120*(1-bow*bow))/10)
	}
	b.WriteString("</svg>")
	return template.HTML(b.String()) //nolint:gosec // contains only numbers and escaped text
}

// ReleaseButtons returns the Release button if the seat can be released.
func (p *licensePage) ReleaseButtons(s api.Seat) []button {
	if s.User == "" || s.State == api.SeatReleased || s.State == api.SeatReturning || s.Kind != "named" && s.Kind != "document" {
		return nil
	}
	return p.buttons(button{
		Name: p.T("Release"), Href: at("seats", s.User, "release") + "?" + url.Values{"document": {s.Document}}.Encode(), Needs: "license",
		Class: "quiet",
	})
}

func applyLicenseDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Apply license"), Command: command("usher", "license", "apply", "FILE"), Do: v.T("Preview changes"), Back: at("license"),
		Fields: []field{
			{
				Name: "text", Label: v.T("File"), Kind: "file", Required: true,
				Help: v.T("You can review the changes before they are applied."),
			},
			{Name: "serial", Label: v.T("Serial number (supplied with the file)")},
			{Name: "control", Label: v.T("Control number (supplied with the file)")},
		},
	}, nil
}

// applyLicense previews the changes on the first submission, and applies the license once the user confirms them.
func applyLicense(v *request, form url.Values) (*pageModel, error) {
	text, err := charset.Text([]byte(form.Get("text")))
	if err != nil {
		return nil, &fieldError{"text", sentence(err.Error())}
	}

	spec := api.LicenseSpec{Text: text, Serial: form.Get("serial"), Control: form.Get("control")}
	if form.Get("sure") != "" {
		only := api.IfAbsent()
		if etag := form.Get("etag"); etag != "" {
			only = api.IfMatch(etag)
		}
		_, err := v.api.ApplyLicense(v.ctx(), spec, only)
		return redirectTo(at("license")), err
	}
	would, err := v.api.CheckLicense(v.ctx(), spec)
	if err != nil {
		return nil, err
	}
	q := &dialog{
		Title: v.T("Apply this license?"), Command: command("usher", "license", "apply", "FILE"), Do: v.T("Apply license"),
		Danger: len(would.Losses) > 0, Back: at("license"),
	}
	for _, o := range []option{
		{spec.Text, "text"}, {spec.Serial, "serial"}, {spec.Control, "control"}, {would.Etag, "etag"}, {"yes", "sure"},
	} {
		q.Fields = append(q.Fields, field{Name: o.Name, Kind: "hidden", Value: o.Value})
	}
	if would.Same {
		q.Text = []string{v.T("This license is already applied.")}
	}
	for _, loss := range would.Losses {
		q.Text = append(q.Text, sentence(loss))
	}
	for _, c := range would.Changes {
		q.Preview = append(q.Preview, strings.TrimSpace(v.T("%s: from %s to %s", c.Field, orDash(c.Before), orDash(c.After))))
	}
	return v.dialogModel(q), nil
}

// exportLicense returns the license file as a download.
func exportLicense(v *request) (*pageModel, error) {
	f, err := v.api.LicenseFile(v.ctx())
	return &pageModel{File: v.fileName("license", ".lef"), Data: []byte(f.Text)}, err
}

func removeLicenseDialog(v *request) (*dialog, error) {
	l, err := v.api.License(v.ctx())
	if err != nil {
		return nil, err
	}

	text := []string{v.T("Download the license file first if you might need it again.")}
	_, _ = v.api.RemoveLicense(v.ctx(), api.Preview()) // The change itself reports any error.
	if len(v.cautions) == 0 {
		text = slices.Insert(text, 0, v.T("Without a license, the number of users and active nodes is unlimited."))
	}
	if f, err := v.api.LicenseFile(v.ctx()); err != nil {
		return nil, err
	} else if f.Serial+f.Control != "" { // The file does not contain them.
		text = append(text, v.T("Also note its serial number (%s) and control number (%s).", orDash(f.Serial), orDash(f.Control)))
	}
	return &dialog{
		Title: v.T("Remove the license?"), Text: text, Links: []link{{v.T("Download"), at("license.lef")}},
		Fields:  []field{{Name: "etag", Kind: "hidden", Value: l.Etag}},
		Command: command("usher", "license", "remove"), Do: v.T("Remove"), Danger: true, Back: at("license"),
	}, nil
}

func removeLicense(v *request, form url.Values) (*pageModel, error) {
	_, err := v.api.RemoveLicense(v.ctx(), api.IfMatch(form.Get("etag")))
	return redirectTo(at("license")), err
}

// Grants summarizes the entitlements of a license in the history.
func (p *licensePage) Grants(e api.LicenseEntry) string {
	if e.Removed {
		return p.T("none (license removed)")
	}
	var out []string
	for _, t := range e.Terms {
		out = append(out, p.Number(t.Count)+" "+p.word(t.Kind))
	}
	return strings.Join(out, ", ")
}

func orDash(text string) string {
	if text == "" {
		return "-"
	}
	return text
}

func giveSeatDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Assign seat"), Command: command("usher", "license", "assign", "USER"), Do: v.T("Assign seat"), Back: at("license"),
		Fields: []field{
			{Name: "user", Label: v.T("User"), Required: true},
			{Name: "document", Label: v.T("Document"), Hint: v.T("all (named seat)"), Offer: offerKeys},
		},
	}, nil
}

func giveSeat(v *request, form url.Values) (*pageModel, error) {
	_, err := v.api.AssignSeat(v.ctx(), api.SeatSpec{
		User: strings.TrimSpace(form.Get("user")), Document: strings.TrimSpace(form.Get("document")),
	})
	return redirectTo(at("license")), err
}

func releaseDialog(v *request) (*dialog, error) {
	user := v.r.PathValue("user")
	words := []string{"usher", "license", "release", user}
	if document := v.Query("document"); document != "" {
		words = append(words, "--document", document)
	}
	return &dialog{
		Title: v.T("Release the seat of %s?", user),
		Text: []string{v.T("Open sessions continue. The seat becomes available to other users after a waiting period set " +
			"by the license.")},
		Fields:  []field{{Name: "document", Kind: "hidden", Value: v.Query("document")}},
		Command: command(words...), Do: v.T("Release"), Back: at("license"),
	}, nil
}

func release(v *request, form url.Values) (*pageModel, error) {
	_, err := v.api.ReleaseSeat(v.ctx(), v.r.PathValue("user"), form.Get("document"))
	return redirectTo(at("license")), err
}
