package alerts

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
)

// Slack accepts 50 blocks of 3,000 characters, and Teams 28 KB in all. Escaping can make a text six times as long.
const (
	chatParagraphs = 20
	chatParagraph  = 590
	chatBytes      = 3_500
)

// oneLine truncates a text and replaces the characters that could break or reorder a line.
func oneLine(text string, limit int) string {
	return strings.Map(func(r rune) rune {
		if unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control) {
			return ' '
		}
		return r
	}, excerpt.Of(strings.ToValidUTF8(text, "?"), limit))
}

func label(a api.Alert) string {
	if a.State == api.AlertEnded {
		return "ENDED"
	}
	return strings.ToUpper(a.Warning.Severity)
}

// byUrgency returns the indexes of the alerts in this order: beginnings of critical warnings, other beginnings, ends, and finally
// the alerts whose warning ends later in the same list.
func byUrgency(alerts []api.Alert) []int {
	groups := map[string][]int{}
	for i, a := range alerts {
		group := label(a)
		if slices.ContainsFunc(alerts[i+1:], func(b api.Alert) bool { return b.State == api.AlertEnded && b.Warning.ID == a.Warning.ID }) {
			group = "outdated"
		}
		groups[group] = append(groups[group], i)
	}
	return slices.Concat(groups["CRITICAL"], groups["WARNING"], groups["ENDED"], groups["outdated"])
}

// summary names the most urgent of a notification's alerts.
func summary(n api.Notification) string {
	text := "[" + n.Cluster.Name + "]"
	if order := byUrgency(n.Alerts); len(order) > 0 {
		text += " " + label(n.Alerts[order[0]]) + " " + oneLine(n.Alerts[order[0]].Warning.ID, 120)
	}
	if len(n.Alerts) > 1 {
		text += fmt.Sprintf(" and %d more", len(n.Alerts)-1)
	}
	return text
}

// paragraphs describes the alerts in their order. For a chat, it keeps only the most urgent ones that fit.
func paragraphs(n api.Notification, chat bool) []string {
	out, size := make([]string, len(n.Alerts)), 0
	for shown, i := range byUrgency(n.Alerts) {
		a := n.Alerts[i]
		text := fmt.Sprintf("%s %s, %s\n", label(a), oneLine(a.Warning.ID, maxText), a.At.UTC().Format(overview.TimeFormat))
		if a.State == api.AlertEnded {
			text += "was: "
		}
		text += oneLine(a.Warning.Text, maxText)
		if a.State == api.AlertBegan && a.Warning.Next != "" {
			text += "\nnext: " + oneLine(a.Warning.Next, maxText)
		}
		if chat {
			text = excerpt.Of(text, chatParagraph)
			if size += len(text); size > chatBytes || shown == chatParagraphs {
				out = append(out, fmt.Sprintf("Not shown: %d more. See usher warning list.", len(n.Alerts)-shown))
				break
			}
		}
		out[i] = text
	}
	if n.Dropped > 0 {
		out = append(out, fmt.Sprintf("Up to %d older warnings were dropped, because the queue was full.", n.Dropped))
	}
	return slices.DeleteFunc(out, func(s string) bool { return s == "" })
}

type object = map[string]any

// payload returns a webhook's body. It uses only elements that interpret no markup, so that a name cannot become a mention.
func payload(format string, n api.Notification) any {
	var blocks []object
	texts := append([]string{n.Summary}, paragraphs(n, true)...)
	switch format {
	case api.ReceiverSlack:
		escape := strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace
		for _, text := range texts {
			blocks = append(blocks, object{"type": "section", "text": object{"type": "plain_text", "text": escape(text), "emoji": false}})
		}
		return object{"text": escape(n.Summary), "mrkdwn": false, "blocks": blocks}
	case api.ReceiverTeams:
		for _, text := range texts { // Unlike a TextBlock, a TextRun has no Markdown. It still evaluates {{DATE()}}.
			run := object{"type": "TextRun", "text": strings.NewReplacer("\n", " · ", "{{", "{ { ").Replace(text)}
			blocks = append(blocks, object{"type": "RichTextBlock", "inlines": []object{run}})
		}
		card := object{"type": "AdaptiveCard", "version": "1.2", "body": blocks, "msteams": object{"width": "Full"}}
		return object{
			"type": "message", "attachments": []object{{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}},
		}
	}
	return n
}
