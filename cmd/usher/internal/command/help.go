package command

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

const aboutManual = "Messages refer to the pages in docs/, whose index is docs/README.md. The Linux packages install that folder in " +
	"/usr/share/doc/usher. In an archive and on Windows, it is next to the program."

const (
	helpWidth    = 96
	commandWidth = len("application") // the longest top-level command, so that all groups line up
)

// Group lists top-level commands under a heading in the help. It returns the commands.
func Group(heading string, commands ...*cli.Command) []*cli.Command {
	for _, c := range commands {
		c.Category = heading
	}
	return commands
}

// byHeading splits the visible commands into runs that have the same heading.
func byHeading(all []*cli.Command) [][]*cli.Command {
	var groups [][]*cli.Command
	for i, c := range Visible(all) {
		if i == 0 || c.Category != groups[len(groups)-1][0].Category {
			groups = append(groups, nil)
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], c)
	}
	return groups
}

// overviewText returns what usher prints without arguments: the commands of the first day, on one screen of 80 by 24.
func overviewText() string {
	return `usher turns stateful application servers into a cluster.

Try it:
  usher demo             run a cluster of three nodes on this machine
  usher agent --dev      run one disposable agent, which others can join
Build a cluster:
  usher init             create a cluster, with this machine as its first node
  usher join HOST        join this machine to a cluster
  usher agent            run this node's agent
Serve users:
  usher application add  serve an application that already runs on the nodes
  usher app deploy DIR   deploy a Shiny, Streamlit or other app from a folder
  usher user add         add a user who signs in with a password
  usher task add         schedule a task for the whole cluster
Watch it:
  usher status           show the cluster and its applications
  usher members          list the nodes
  usher console          open the console in a browser
  usher doctor           diagnose problems with this node

usher --help lists all commands, and usher COMMAND --help explains one.
`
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
		h.columns(ExitCodes())
		h.section("More")
		h.line("  usher COMMAND --help    usher demo    https://github.com/ushercluster/usher")
		h.section("Manual")
		h.line(indent(wrap(aboutManual, helpWidth-2), "  "))
		return h.b.String()
	}
	c := path[len(path)-1]
	h.line(FullName(path) + ": " + c.Usage)
	h.section("Usage")
	h.line("  " + synopsis(path))
	if c.Description != "" {
		h.section("Description")
		h.line(indent(wrap(c.Description, helpWidth-2), "  "))
	}
	if len(Visible(c.Subcommands)) > 0 {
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
	s := FullName(path)
	switch {
	case len(Visible(c.Subcommands)) == 0:
	case len(c.Flags) > 0: // a command with its own flags also works without a subcommand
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

// ExitCodes returns the exit codes and their meanings, as the help lists them.
func ExitCodes() [][2]string {
	return [][2]string{
		{fmt.Sprint(ExitDone), "done"},
		{fmt.Sprint(ExitFailed), "failed"},
		{fmt.Sprint(ExitUsage), "the command line is invalid"},
		{fmt.Sprint(ExitNoQuorum), "no quorum: a majority of the voters is not reachable"},
		{fmt.Sprint(ExitUnreachable), "no agent responded"},
		{fmt.Sprint(ExitDenied), "the token is missing, malformed or invalid, or lacks permission"},
		{fmt.Sprint(ExitIncomplete), "incomplete: some nodes did not respond, or some files could not be read"},
		{fmt.Sprint(ExitPermanent), "the configuration is invalid; a restart will not help"},
	}
}

type helpWriter struct{ b strings.Builder }

func (h *helpWriter) line(s string)    { h.b.WriteString(s + "\n") }
func (h *helpWriter) section(s string) { h.b.WriteString("\n" + s + ":\n") }

func (h *helpWriter) commands(all []*cli.Command, nameWidth int) {
	var rows [][2]string
	for _, c := range Visible(all) {
		rows = append(rows, [2]string{fmt.Sprintf("%-*s", nameWidth, c.Name), c.Usage})
	}
	h.columns(rows)
}

func (h *helpWriter) flags(all []cli.Flag) {
	var rows [][2]string
	for _, f := range visibleFlags(all) {
		name, help := FlagHelp(f)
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

// FlagHelp returns a flag's "--name VALUE" and its description. The placeholder VALUE is the back-quoted start of its usage text.
func FlagHelp(f cli.Flag) (name, help string) {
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
		note := "default " + v
		if v == "default" {
			note = "if omitted, the one named default"
		}
		help += " (" + note + ")"
	}
	return name, help
}

// Visible returns the commands that are not hidden.
func Visible(all []*cli.Command) []*cli.Command {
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

func (p *Program) docsCommand() *cli.Command {
	return &cli.Command{
		Name: "docs", Usage: "print docs/reference/commands.md", Hidden: true,
		Flags: []cli.Flag{StringFlag("man", "DIR", "write man pages into DIR instead")},
		Action: func(c *cli.Context) error {
			if dir := c.String("man"); dir != "" {
				return p.writeManPages(dir)
			}
			_, err := io.WriteString(p.Stdout, p.manual())
			return err
		},
	}
}

// manual returns the text of docs/reference/commands.md, which lists all commands and flags.
func (p *Program) manual() string {
	m := &manual{}
	m.line("# The command line\n\n<!-- Generated by `usher docs`. -->\n\n%s\n", about)
	m.line("Commands that read data print a table or, with `--output json`, the same JSON as the\n" +
		"admin API. Commands that change something print the result. Errors go to standard\n" +
		"error: first what failed, then a line that starts with `next:` and says what to do.\n")
	m.line("`ls` is short for `list`, and `rm` for `remove`. `add` and `create` are interchangeable, as are `remove` and `delete`,\n" +
		"and `log` and `logs`. A duration is written like `90s`, `1h30m` or `7d`.\n")
	m.overview(p.Commands())
	m.line("## Global flags\n\nThese flags may appear anywhere on the command line. If any flag that takes one value is given " +
		"different ones, usher warns and uses the last.\n")
	m.flags(p.Globals())
	m.line("## Exit codes\n\n| code | meaning |\n|---|---|")
	for _, c := range ExitCodes() {
		m.line("| %s | %s |", c[0], c[1])
	}
	m.line("")
	m.commands(nil, p.Commands())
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
	for _, c := range Visible(all) {
		here := append(path[:len(path):len(path)], c)
		if hasSection(c) {
			m.line("## %s\n\n```\n%s\n```\n\n%s.\n", FullName(here), synopsis(here), capitalize(c.Usage))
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
		name, help := FlagHelp(f)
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

func (p *Program) completionCommand() *cli.Command {
	return &cli.Command{
		Name: "completion", Usage: "print a shell completion script", ArgsUsage: "bash|zsh|fish",
		Description: "For example:\n  source <(usher completion bash)\n  source <(usher completion zsh)\n  usher completion fish | source",
		Action: func(c *cli.Context) error {
			if err := Exactly(1).Check(c); err != nil {
				return err
			}
			words := completions(p.Globals(), p.Commands())
			var script string
			switch shell := c.Args().First(); shell {
			case "bash":
				script = bashScript(words)
			case "zsh":
				// zsh can use the bash script through bashcompinit.
				script = "autoload -U +X compinit && compinit -u\nautoload -U +X bashcompinit && bashcompinit\n" + bashScript(words)
			case "fish":
				script = fishScript(words)
			default:
				return Usage("choose bash, zsh or fish", "there is no completion script for the shell %q", shell)
			}
			_, err := io.WriteString(p.Stdout, script)
			return err
		},
	}
}

// completionEntry lists the subcommands and flags that may follow a command.
type completionEntry struct {
	path  []string // the command's words, without the leading "usher"
	next  []completionWord
	flags []completionWord
}

type completionWord struct{ name, help string }

// completions returns an entry for every visible command. The first entry is for usher itself.
func completions(globals []cli.Flag, commands []*cli.Command) []completionEntry {
	root := completionEntry{next: commandNames(commands), flags: flagNames(globals)}
	out := []completionEntry{root}
	var walk func(path []string, all []*cli.Command)
	walk = func(path []string, all []*cli.Command) {
		for _, c := range Visible(all) {
			here := append(path[:len(path):len(path)], c.Name)
			out = append(out, completionEntry{path: here, next: commandNames(c.Subcommands), flags: flagNames(c.Flags)})
			walk(here, c.Subcommands)
		}
	}
	walk(nil, commands)
	return out
}

func commandNames(all []*cli.Command) []completionWord {
	var out []completionWord
	for _, c := range Visible(all) {
		out = append(out, completionWord{c.Name, c.Usage})
	}
	return out
}

func flagNames(all []cli.Flag) []completionWord {
	var out []completionWord
	for _, f := range visibleFlags(all) {
		_, help := FlagHelp(f)
		out = append(out, completionWord{"--" + f.Names()[0], help})
	}
	return out
}

func joinNames(all ...completionWord) string {
	var out []string
	for _, n := range all {
		out = append(out, n.name)
	}
	return strings.Join(out, " ")
}

// bashScript returns the completion script for bash. The script follows the typed words down the command tree. If nothing matches,
// bash completes file names.
func bashScript(all []completionEntry) string {
	var b strings.Builder
	b.WriteString("_usher() {\n  local path=\"\" word i\n  for ((i = 1; i < COMP_CWORD; i++)); do\n    word=\"${COMP_WORDS[i]}\"\n    " +
		"case \"$path $word\" in\n")
	for _, c := range all[1:] {
		fmt.Fprintf(&b, "    %q) path=%q ;;\n", " "+strings.Join(c.path, " "), " "+strings.Join(c.path, " "))
	}
	b.WriteString("    esac\n  done\n  local words=\"\"\n  case \"$path\" in\n")
	for _, c := range all {
		path := ""
		if len(c.path) > 0 {
			path = " " + strings.Join(c.path, " ")
		}
		flags := append(slices.Clone(c.flags), completionWord{name: "--help"})
		if len(c.path) > 0 {
			flags = append(flags, all[0].flags...)
		}
		fmt.Fprintf(&b, "  %q) words=%q ;;\n", path, strings.TrimSpace(joinNames(c.next...)+" "+joinNames(flags...)))
	}
	b.WriteString("  esac\n  COMPREPLY=($(compgen -W \"$words\" -- \"${COMP_WORDS[COMP_CWORD]}\"))\n}\ncomplete -o default -F _usher usher\n")
	return b.String()
}

// fishScript returns the completion script for fish.
func fishScript(all []completionEntry) string {
	var b strings.Builder
	for _, c := range all {
		condition := "__fish_use_subcommand"
		if len(c.path) > 0 {
			condition = "__fish_seen_subcommand_from " + strings.Join(c.path, "; and __fish_seen_subcommand_from ")
		}
		if len(c.path) > 0 && len(c.next) > 0 {
			condition += "; and not __fish_seen_subcommand_from " + joinNames(c.next...)
		}
		for _, n := range c.next {
			fmt.Fprintf(&b, "complete -c usher -n '%s' -f -a %s -d %s\n", condition, n.name, fishQuote(n.help))
		}
		for _, f := range c.flags {
			where := fmt.Sprintf(" -n '%s'", condition)
			if len(c.path) == 0 {
				where = "" // global flags are always offered
			}
			fmt.Fprintf(&b, "complete -c usher%s -l %s -d %s\n", where, strings.TrimPrefix(f.name, "--"), fishQuote(f.help))
		}
	}
	return b.String()
}

func fishQuote(s string) string {
	return "'" + strings.ReplaceAll(strings.ReplaceAll(s, `\`, `\\`), "'", `\'`) + "'"
}
