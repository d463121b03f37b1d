package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

const about = `usher routes each user to the application server that holds their session. It runs
alongside stateful application servers and turns them into a cluster, without a shared
disk or a single point of failure.`

const (
	helpWidth    = 96
	commandWidth = len("application") // the longest top-level command, so that all groups line up
)

// group lists top-level commands under a heading in the help. It returns the commands.
func group(heading string, commands ...*cli.Command) []*cli.Command {
	for _, c := range commands {
		c.Category = heading
	}
	return commands
}

// byHeading splits the visible commands into runs that have the same heading.
func byHeading(all []*cli.Command) [][]*cli.Command {
	var groups [][]*cli.Command
	for i, c := range visible(all) {
		if i == 0 || c.Category != groups[len(groups)-1][0].Category {
			groups = append(groups, nil)
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], c)
	}
	return groups
}

// helpText returns the help for the command at path, or for usher itself if path is empty.
func helpText(globals []cli.Flag, commands []*cli.Command, path []*cli.Command) string {
	h := &helpWriter{}
	if len(path) == 0 {
		h.line(about)
		h.section("Usage")
		h.line("  usher COMMAND [flags] [arguments]")
		for _, g := range byHeading(commands) {
			h.section(g[0].Category)
			h.commands(g, commandWidth)
		}
		h.section("Global flags")
		h.flags(globals)
		h.section("Exit codes")
		h.columns(exitCodes())
		h.section("More")
		h.line("  usher COMMAND --help    usher demo    https://github.com/ushercluster/usher")
		return h.b.String()
	}
	c := path[len(path)-1]
	h.line(commandName(path) + ": " + c.Usage)
	h.section("Usage")
	h.line("  " + synopsis(path))
	if c.Description != "" {
		h.section("Description")
		h.line(indent(wrap(c.Description, helpWidth-2), "  "))
	}
	if len(visible(c.Subcommands)) > 0 {
		h.section("Commands")
		h.commands(c.Subcommands, 0)
	}
	if len(visibleFlags(c.Flags)) > 0 {
		h.section("Flags")
		h.flags(c.Flags)
	}
	h.line("\nRun usher --help for global flags and exit codes.")
	return h.b.String()
}

// synopsis returns the usage line of the command at path.
func synopsis(path []*cli.Command) string {
	c := path[len(path)-1]
	s := commandName(path)
	switch {
	case len(visible(c.Subcommands)) == 0:
	case len(c.Flags) > 0: // it also works without a subcommand
		s += " [COMMAND]"
	default:
		s += " COMMAND"
	}
	if len(visibleFlags(c.Flags)) > 0 {
		s += " [flags]"
	}
	if c.ArgsUsage != "" {
		s += " " + c.ArgsUsage
	}
	return s
}

func exitCodes() [][2]string {
	return [][2]string{
		{fmt.Sprint(exitDone), "done"},
		{fmt.Sprint(exitFailed), "failed"},
		{fmt.Sprint(exitUsage), "the command line is invalid"},
		{fmt.Sprint(exitNoQuorum), "no quorum: a majority of the voters is not reachable"},
		{fmt.Sprint(exitUnreachable), "no agent responded"},
		{fmt.Sprint(exitDenied), "the token is missing, malformed or invalid, or lacks permission"},
		{fmt.Sprint(exitIncomplete), "incomplete: some nodes did not respond, or some files could not be read"},
		{fmt.Sprint(exitPermanent), "the configuration is invalid; a restart will not help"},
	}
}

type helpWriter struct{ b strings.Builder }

func (h *helpWriter) line(s string)    { h.b.WriteString(s + "\n") }
func (h *helpWriter) section(s string) { h.b.WriteString("\n" + s + ":\n") }

func (h *helpWriter) commands(all []*cli.Command, nameWidth int) {
	var rows [][2]string
	for _, c := range visible(all) {
		rows = append(rows, [2]string{fmt.Sprintf("%-*s", nameWidth, c.Name), c.Usage})
	}
	h.columns(rows)
}

func (h *helpWriter) flags(all []cli.Flag) {
	var rows [][2]string
	for _, f := range visibleFlags(all) {
		name, help := flagHelp(f)
		rows = append(rows, [2]string{name, help})
	}
	h.columns(rows)
}

func (h *helpWriter) columns(rows [][2]string) {
	width := 0
	for _, r := range rows {
		width = max(width, len(r[0]))
	}
	for _, r := range rows {
		pad := strings.Repeat(" ", width+4)
		h.line("  " + r[0] + strings.Repeat(" ", width-len(r[0])+2) + strings.TrimSpace(indent(wrap(r[1], helpWidth-width-4), pad)))
	}
}

// flagHelp returns a flag's "--name VALUE" and its description. The placeholder VALUE is the back-quoted start of its usage text.
func flagHelp(f cli.Flag) (name, help string) {
	name = "--" + f.Names()[0]
	d, ok := f.(cli.DocGenerationFlag)
	if !ok {
		return name, ""
	}
	help = d.GetUsage()
	if rest, quoted := strings.CutPrefix(help, "`"); quoted {
		value, usage, _ := strings.Cut(rest, "` ")
		name, help = name+" "+value, usage
	}
	if v := d.GetValue(); d.TakesValue() && v != "" && v != "0" && v != "0s" && v != "[]" {
		help += " (default " + v + ")"
	}
	return name, help
}

func visible(all []*cli.Command) []*cli.Command {
	return slices.DeleteFunc(slices.Clone(all), func(c *cli.Command) bool { return c.Hidden })
}

func visibleFlags(all []cli.Flag) []cli.Flag {
	return slices.DeleteFunc(slices.Clone(all), func(f cli.Flag) bool {
		v, ok := f.(cli.VisibleFlag)
		return ok && !v.IsVisible()
	})
}

// wrap breaks text into lines of at most width bytes. It keeps existing line breaks, and does not wrap indented lines.
func wrap(text string, width int) string {
	var out []string
	for paragraph := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(paragraph, " ") || paragraph == "" {
			out = append(out, paragraph)
			continue
		}
		line := ""
		for word := range strings.FieldsSeq(paragraph) {
			if line != "" && len(line)+1+len(word) > width {
				out, line = append(out, line), ""
			}
			if line != "" {
				line += " "
			}
			line += word
		}
		out = append(out, line)
	}
	return strings.Join(out, "\n")
}

func indent(text, by string) string {
	return by + strings.ReplaceAll(text, "\n", "\n"+by)
}

func (p *program) docsCommand() *cli.Command {
	return &cli.Command{
		Name: "docs", Usage: "print docs/cli.md", Hidden: true,
		Action: func(*cli.Context) error {
			_, err := io.WriteString(p.stdout, p.manual())
			return err
		},
	}
}

// manual returns the text of docs/cli.md, which lists all commands and flags.
func (p *program) manual() string {
	m := &manual{}
	m.line("# The command line\n\n<!-- Generated by `usher docs`. -->\n\n%s\n", about)
	m.line("Commands that read data print a table or, with `--output json`, the same JSON as the\n" +
		"admin API. Commands that change something print the result. Errors go to standard\n" +
		"error: first what failed, then a line that starts with `next:` and says what to do.\n")
	m.overview(p.commands())
	m.line("## Global flags\n\nThese flags may appear anywhere on the command line.\n")
	m.flags(p.globals())
	m.line("## Exit codes\n\n| code | meaning |\n|---|---|")
	for _, c := range exitCodes() {
		m.line("| %s | %s |", c[0], c[1])
	}
	m.line("")
	m.commands(nil, p.commands())
	return strings.TrimRight(m.b.String(), "\n") + "\n"
}

type manual struct{ b strings.Builder }

func (m *manual) line(format string, args ...any) { fmt.Fprintf(&m.b, format+"\n", args...) }

// overview lists the top-level commands by purpose, each with a link to its first section.
func (m *manual) overview(all []*cli.Command) {
	m.line("## Commands by purpose\n")
	for _, g := range byHeading(all) {
		m.line("### %s\n", g[0].Category)
		for _, c := range g {
			anchor := "usher-" + c.Name
			if !hasSection(c) {
				anchor += "-" + c.Subcommands[0].Name
			}
			m.line("- [`%s`](#%s): %s", c.Name, anchor, c.Usage)
		}
		m.line("")
	}
}

// hasSection reports whether a command has its own section in the manual, which is the case if it runs without a subcommand.
func hasSection(c *cli.Command) bool { return len(c.Subcommands) == 0 || len(c.Flags) > 0 }

func (m *manual) commands(path, all []*cli.Command) {
	for _, c := range visible(all) {
		here := append(path[:len(path):len(path)], c)
		if hasSection(c) {
			m.line("## %s\n\n```\n%s\n```\n\n%s.\n", commandName(here), synopsis(here), capitalize(c.Usage))
			if c.Description != "" {
				m.line("%s\n", codeBlocks(c.Description))
			}
			m.flags(c.Flags)
		}
		m.commands(here, c.Subcommands)
	}
}

func (m *manual) flags(all []cli.Flag) {
	if len(visibleFlags(all)) == 0 {
		return
	}
	m.line("| flag | meaning |\n|---|---|")
	for _, f := range visibleFlags(all) {
		name, help := flagHelp(f)
		m.line("| `%s` | %s |", strings.ReplaceAll(name, "|", `\|`), strings.ReplaceAll(help, "|", `\|`))
	}
	m.line("")
}

func capitalize(s string) string { return strings.ToUpper(s[:1]) + s[1:] }

// codeBlocks turns indented lines of a description into code blocks.
func codeBlocks(text string) string {
	var out []string
	code := false
	for line := range strings.SplitSeq(text, "\n") {
		if indented := strings.HasPrefix(line, " "); indented != code {
			code = indented
			out = append(out, "```")
		}
		out = append(out, strings.TrimPrefix(line, "  "))
	}
	if code {
		out = append(out, "```")
	}
	return strings.Join(out, "\n")
}
