package doctor

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// An account says how an operator learns of a problem. The two tables below name, for every check of usher doctor and every
// line that is logged as an error, the warning that reports it or the reason why none does. A log line that has logs.Notify
// needs no entry.
type account struct {
	code   string // the code of the warning that reports the problem
	notice string // the About of the notice, with * for each variable part
	reason string // why there is no warning
}

const (
	agentIsDown = "the agent is not running, so the other nodes report node_failed"
	setUpOnce   = "it is advice on how the machine was set up, which may be intended, and does not change while nobody is there"
	cannotFail  = "only a bug or a failing random number generator causes it, and the caller gets an error"
)

// checkAccounts is keyed by the check's name. A check without a fixed part in its name is listed by its function.
var checkAccounts = map[string]account{
	"configuration":         {notice: "configuration invalid"},
	"agent":                 {code: api.WarnNodeFailed},
	"service":               {reason: "only the command queries the service manager; if the service fails, " + agentIsDown},
	"data directory":        {reason: setUpOnce},
	"judgeReaders()":        {reason: setUpOnce},
	"identity":              {notice: "certificate"},
	"certificate authority": {notice: "certificate authority"},
	"servedCertificates()":  {code: api.WarnCertificateEnds},
	"ports()":               {reason: "the agent exits if a listener fails; then " + agentIsDown},
	"cluster port":          {code: api.WarnNodeFailed},
	"door":                  {reason: "the agent exits if the door's listener fails; then " + agentIsDown},
	"advertised address":    {code: api.WarnNodeFailed},
	"names":                 {code: api.WarnEngineUnhealthy},
	"disk space":            {notice: "disk space"},
	"disk latency":          {reason: "measuring it competes with Raft for the disk; a disk that is too slow causes no_quorum or node_failed"},
	"file descriptors":      {notice: "file descriptors"},
	"memory":                {notice: "memory"},
	"time zones":            {reason: "the output of each affected run says so"},
	"core dumps":            {reason: "it is a lasting setting of the machine, which harms only if an app crashes"},
	"other nodes":           {reason: "a cluster of one node is a choice"},
	"reach *":               {code: api.WarnNodeFailed},
	"back()":                {code: api.WarnNodeFailed},
	"clock":                 {notice: "clock"},
	"stalls":                {code: api.WarnNodeSlow},
	"quorum":                {code: api.WarnNoQuorum},
	"site":                  {reason: setUpOnce},
	"voters by site":        {code: api.WarnSiteHoldsQuorum},
	"replicated state":      {code: api.WarnStatesDiffer},
	"versions":              {code: api.WarnVersionsDiffer},
	"engines":               {reason: "it never warns or fails"},
	"engine *":              {code: api.WarnEngineUnhealthy},
	"engine *, load":        {notice: "engine * load"},
	"engine *, API":         {reason: "it is a test call, which only an examination makes; a lasting failure also stops the load reports"},
	"driverFailure()":       {notice: "engine * load"},
	"engine *, isolation":   {reason: setUpOnce},
	"edge *":                {code: api.WarnEdgeUnreachable},
	"edges()":               {code: api.WarnEdgeUnreachable},
	"library *":             {notice: "library *"},
	"library *, readers":    {reason: setUpOnce},
	"library *, room":       {notice: "library * room"},
	"library *, quota":      {code: api.WarnLibraryQuota},
	"library *, disk":       {notice: "disk space"},
	"library *, backup":     {notice: "library * backup"},
	"users()":               {code: api.WarnNotice},
	"license":               {code: api.WarnLicense},
}

// errorAccounts is keyed by the line's message. A line without a constant message is listed by its file.
var errorAccounts = map[string]account{
	"cannot encode response":                  {reason: cannotFail},
	"admin request failed":                    {reason: "the caller gets the error, and a lasting cause has its own warning"},
	"the certificate has expired: replace it": {code: api.WarnCertificateEnds},
	"agent/base/logs/adapters.go":             {reason: "Raft logs ordinary elections so; what lasts causes no_quorum or node_failed"},

	"this node's clock is far off, so it is giving up the central role: set the clock, preferably with NTP": {
		notice: "clock",
	},

	"raft rejected the new settings":                                    {reason: "the values are constants, which the tests use too"},
	"agent/cluster/member/certificate.go":                               {notice: "certificate"},
	"another node has formed a separate cluster and removed this node":  {notice: "disowned *"},
	"a member says that this node was removed from the cluster":         {reason: "an operator has removed the node, and its agent exits"},
	"the replicated state differs from another node's":                  {code: api.WarnStatesDiffer},
	"another node has committed changes that this node lacks":           {notice: "lost changes"},
	"cannot save a snapshot":                                            {notice: "snapshots"},
	"cannot save a snapshot before raising the feature level":           {notice: "snapshot before upgrade"},
	"requests are still running after the door has closed":              {reason: "the agent is exiting"},
	"cannot render a portal page":                                       {reason: cannotFail},
	"cannot generate a session ID":                                      {reason: cannotFail},
	"cannot generate random bytes for a sign-in cookie":                 {reason: cannotFail},
	"problem not encoded":                                               {reason: cannotFail},
	"cannot register the metrics of an engine":                          {reason: cannotFail},
	"cannot seal a session cookie":                                      {notice: "cookie key"},
	"cannot start the sign-in of a frame":                               {notice: "cookie key"},
	"cannot seal the sign-in response for a frame":                      {notice: "cookie key"},
	"cannot seal the sign-in cookie of a frame":                         {notice: "cookie key"},
	"cannot start a sign-in at the sign-in host":                        {notice: "cookie key"},
	"cannot seal the sign-in response for another host":                 {notice: "cookie key"},
	"cannot seal the sign-in request of another host":                   {notice: "cookie key"},
	"cannot seal a sign-in cookie":                                      {notice: "cookie key"},
	"cannot start a sign-in":                                            {notice: "cookie key"},
	"cannot seal the provider's response":                               {notice: "cookie key"},
	"engine secret unreadable":                                          {notice: "engine * load"},
	"a rule cannot be compiled; it allows nothing":                      {notice: "rule *"},
	"cannot apply the settings; the previous ones stay in effect":       {notice: "settings"},
	"cannot reload the configuration; the previous one stays in effect": {notice: "configuration invalid"},
	"task cannot be scheduled":                                          {code: api.WarnTaskImpossible},
	"cmd/usher/internal/machine/service.go":                             {code: api.WarnNodeFailed},
	"cmd/usher/internal/service/run.go":                                 {reason: "it only copies the agent's errors to the event log"},
}

func TestEveryDoctorCheckHasAWarningOrReason(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	s := readSources(t)
	s.verify(t, "checkAccounts", checkAccounts, s.checks)
}

func TestEveryLoggedErrorHasAWarningOrReason(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	s := readSources(t)
	s.verify(t, "errorAccounts", errorAccounts, s.errors)
}

// sources holds the checks, error lines, notices and warning codes found in the program's source code. Each map's values are
// positions in that code.
type sources struct {
	checks, errors map[string]string
	notices, codes map[string]string // the notices and warning codes that the program raises
}

func (s sources) verify(t *testing.T, table string, accounts map[string]account, found map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(found)) {
		if _, ok := accounts[name]; !ok {
			t.Errorf("%s: add %q to %s, with its warning or the reason why it needs none (a log line can use logs.Notify instead)",
				found[name], name, table)
		}
	}
	for name, a := range accounts {
		switch {
		case found[name] == "":
			t.Errorf("%q no longer exists; remove it from %s", name, table)
		case a == account{}:
			t.Errorf("%q has neither a warning nor a reason, want one of them", name)
		case a.code != "" && s.codes[a.code] == "":
			t.Errorf("%q names the warning %s, want one that some code raises", name, a.code)
		case a.notice != "" && s.notices[a.notice] == "":
			t.Errorf("%q names the notice %q, want one that some code raises: %q", name, a.notice, slices.Sorted(maps.Keys(s.notices)))
		}
	}
}

func readSources(t *testing.T) sources {
	const root = "../../../"
	fset, packages := token.NewFileSet(), map[string][]*ast.File{}
	for _, top := range []string{"agent", "cmd", "fsm", "transport"} {
		err := filepath.WalkDir(root+top, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			name := strings.TrimPrefix(filepath.ToSlash(path), root)
			f, err := parser.ParseFile(fset, path, nil, parser.SkipObjectResolution)
			dir := name[:strings.LastIndex(name, "/")]
			packages[dir] = append(packages[dir], f)
			return err
		})
		testkit.OK(t, err)
	}
	s := sources{map[string]string{}, map[string]string{}, map[string]string{}, map[string]string{}}
	for _, about := range raisedByNotices() {
		s.notices[about] = "Notices"
	}
	codes := globalsOf(packages["agent/api"])
	for dir, files := range packages {
		globals := globalsOf(files)
		for _, f := range files {
			for _, decl := range f.Decls {
				if fn, ok := decl.(*ast.FuncDecl); ok {
					file := strings.TrimPrefix(filepath.ToSlash(fset.Position(f.Pos()).Filename), root)
					s.scan(fn, dir, file, scope{localsOf(fn), globals}, scope{codes})
				}
			}
		}
	}
	return s
}

var (
	loggerName = regexp.MustCompile(`(?i)log(ger)?(\(\))?$|^l$|^logs\.For\(|\.Logger\(\)$`)
	raises     = regexp.MustCompile(`(?i)notices\.(Set|Keep)(Critical)?$|^logs\.Notify$`)
)

// scan records the checks, error lines, notices and warning codes in one function.
func (s sources) scan(fn *ast.FuncDecl, dir, file string, names, codes scope) {
	inChain, inDoctor := map[ast.Node]bool{}, dir == "agent/admin/doctor"
	ast.Inspect(fn, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.SelectorExpr:
			if name := types.ExprString(n); name == "zerolog.ErrorLevel" || name == "zerolog.FatalLevel" {
				s.errors[file] = file
			} else if strings.HasPrefix(name, "api.Warn") && raisesWarnings(fn) {
				s.codes[codes.text(n.Sel, 0)] = file
			}
		case *ast.KeyValueExpr:
			if types.ExprString(n.Key) == "About" {
				s.notices[names.text(n.Value, 0)] = file
			}
		case *ast.CallExpr:
			switch called := types.ExprString(n.Fun); {
			case len(n.Args) > 0 && raises.MatchString(called):
				s.notices[names.text(n.Args[0], 0)] = file
			case inDoctor && fn.Name.Name != "unknown" && (called == "ok" || called == "skipped" || called == "f.unknown"):
				name := names.text(n.Args[0], 0)
				if name == "*" {
					name = fn.Name.Name + "()"
				}
				s.checks[name] = file
			case !inChain[n]:
				if message, isError := errorLine(n, inChain, names); isError {
					s.errors[cmp.Or(message, file)] = file
				}
			}
		}
		return true
	})
}

// raisesWarnings reports whether a function builds warnings, rather than only comparing their codes.
func raisesWarnings(fn *ast.FuncDecl) (found bool) {
	ast.Inspect(fn, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok &&
			slices.Contains([]string{"NewWarning", "ClusterWarning", "warningOf", "CarrierWarning"}, id.Name) {
			found = true
		}
		return !found
	})
	return found
}

// errorLine reports whether a chain of calls logs an error without logs.Notify, and returns its message if that is a constant.
func errorLine(last *ast.CallExpr, inChain map[ast.Node]bool, names scope) (message string, isError bool) {
	notifies := false
	for call := last; call != nil; {
		inChain[call] = true
		method, ok := call.Fun.(*ast.SelectorExpr)
		if !ok {
			break
		}
		switch method.Sel.Name {
		case "Msg", "Msgf":
			if len(call.Args) > 0 {
				message = strings.Trim(names.text(call.Args[0], 0), "*")
			}
		case "Func":
			notifies = notifies || len(call.Args) == 1 && strings.HasPrefix(types.ExprString(call.Args[0]), "logs.Notify(")
		case "Error", "Fatal", "Panic":
			isError = isError || len(call.Args) == 0 && (call != last || loggerName.MatchString(types.ExprString(method.X)))
		case "Err": // Called on a logger, Err starts a line at the level error.
			isError = isError || len(call.Args) == 1 && loggerName.MatchString(types.ExprString(method.X))
		}
		call, _ = method.X.(*ast.CallExpr)
	}
	return message, isError && !notifies
}

// scope maps the names in the source code to their initial values. It has one map per block, from the innermost outward.
type scope []map[string]ast.Expr

// text evaluates a string expression as far as the source allows, and writes * for the rest.
func (s scope) text(e ast.Expr, depth int) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value)
		return text
	case *ast.BinaryExpr:
		return s.text(e.X, depth) + s.text(e.Y, depth)
	case *ast.CallExpr:
		name := types.ExprString(e.Fun)
		return s.text(ast.NewIdent(name[strings.LastIndex(name, ".")+1:]+"()"), depth)
	case *ast.Ident:
		for _, names := range s {
			if value := names[e.Name]; value != nil && depth < 4 {
				return s.text(value, depth+1)
			}
		}
	}
	return "*"
}

// globalsOf returns a package's constants, and the results of its functions that consist of a return statement.
func globalsOf(files []*ast.File) map[string]ast.Expr {
	out := map[string]ast.Expr{}
	for _, f := range files {
		for _, decl := range f.Decls {
			if fn, ok := decl.(*ast.FuncDecl); !ok {
				maps.Copy(out, localsOf(decl))
			} else if fn.Body != nil && len(fn.Body.List) == 1 {
				if r, ok := fn.Body.List[0].(*ast.ReturnStmt); ok && len(r.Results) == 1 {
					out[fn.Name.Name+"()"] = r.Results[0]
				}
			}
		}
	}
	return out
}

func localsOf(decl ast.Decl) map[string]ast.Expr {
	out := map[string]ast.Expr{}
	ast.Inspect(decl, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.ValueSpec:
			for i, value := range n.Values {
				out[n.Names[i].Name] = value
			}
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				if name := types.ExprString(n.Lhs[i]); n.Tok == token.DEFINE && out[name] == nil {
					out[name] = value
				}
			}
		}
		return true
	})
	return out
}
