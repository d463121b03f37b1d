package qlik

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/md5" //nolint:gosec // NTLM uses it
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/engine/qlik/qliktest"
	"github.com/ushercluster/usher/transport/memnet"
)

const otherService, taskService = "d1000000-0000-4000-8000-000000000001", "d1000000-0000-4000-8000-000000000002"

// qms is a QlikView Management Service with two distribution services, of which the second has the task.
type qms struct {
	scheme, start string
	status        func() string // a TaskStatus, or "!" and an argument for reply
	listedBy      string        // the operation that lists the services, if it is not GetServices
	abort         string        // an argument for reply, if AbortTask fails

	challenged, admitted record[string] // the connections that have received an NTLM challenge, and those that have authenticated
	messages             record[string]
}

func utf16le(ascii string) string { return strings.Join(strings.Split(ascii, ""), "\x00") + "\x00" }

// authenticate verifies NTLMv2 for Domain\User with the password "Password", the example in section 4.2.4 of [MS-NLMP].
func (q *qms) authenticate(w http.ResponseWriter, r *http.Request) bool {
	const nonce = "12345678"
	m, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(r.Header.Get("Authorization"), q.scheme+" "))
	w.Header().Set("Www-Authenticate", q.scheme)
	switch {
	case len(m) < 32:
	case m[8] == 1:
		q.challenged.add(r.RemoteAddr)
		challenge := "NTLMSSP\x00\x02\x00\x00\x00" + "\x0c\x00\x0c\x00\x30\x00\x00\x00" + "\x01\x02\x88\x00" +
			nonce + strings.Repeat("\x00", 8) +
			"\x04\x00\x04\x00\x3c\x00\x00\x00" + utf16le("Domain") + "\x00\x00\x00\x00"
		w.Header().Set("Www-Authenticate", q.scheme+" "+base64.StdEncoding.EncodeToString([]byte(challenge)))
	case slices.Contains(q.challenged.all(), r.RemoteAddr):
		proof := m[binary.LittleEndian.Uint32(m[24:]):][:binary.LittleEndian.Uint16(m[20:])]
		key, _ := hex.DecodeString("0c868a403bfd7a93a3001ef22ef02e3f")
		mac := hmac.New(md5.New, key)
		mac.Write(append([]byte(nonce), proof[16:]...))
		if bytes.Equal(mac.Sum(nil), proof[:16]) {
			q.admitted.add(r.RemoteAddr)
		}
	}
	return slices.Contains(q.admitted.all(), r.RemoteAddr)
}

func soap(body string) string {
	return `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>` + body + `</s:Body></s:Envelope>`
}

func soapFault(text string) string {
	return soap("<s:Fault><faultstring>" + text + "</faultstring></s:Fault>")
}

func (q *qms) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b, _ := io.ReadAll(r.Body)
	if !q.authenticate(w, r) {
		http.Error(w, "Unauthorized", http.StatusUnauthorized)
		return
	}
	op := strings.TrimPrefix(strings.Trim(r.Header.Get("Soapaction"), `"`), "http://ws.qliktech.com/QMS/11/IQMS/")
	has := func(text string) bool { return strings.Contains(string(b), text) }
	el := func(name, text string) string { return "<a:" + name + ">" + text + "</a:" + name + ">" }
	result, key := "", fmt.Sprint(time.Now().Unix())
	switch {
	case op == "GetTimeLimitedServiceKey":
		result = key
	case r.Header.Get("X-Service-Key") != key || r.URL.Path != "/QMS/Service":
		http.Error(w, soapFault("Service key has expired"), http.StatusInternalServerError)
		return
	case op == "AbortTask" && q.abort != "":
		reply(q.abort)(w, r)
		return
	case op == cmp.Or(q.listedBy, "GetServices"):
		result = el("ServiceInfo", el("ID", otherService)) + el("ServiceInfo", el("ID", taskService))
	case op == "TriggerEDXTask" && has(taskService) && has(">R&amp;D &lt;1&gt;</taskNameOrID><password>edx<"):
		result = el("EDXTaskStartResult", q.start) + el("ExecId", executionID)
	case op == "TriggerEDXTask":
		result = el("EDXTaskStartResult", "TaskNotFound") + el("ExecId", zeroID)
	case op == "GetEDXTaskStatus" && has(taskService) && has(executionID):
		status, raw := strings.CutPrefix(q.status(), "!")
		if raw {
			reply(status)(w, r)
			return
		}
		result = el("LogFileFullPath", "task.txt") + el("Summary", "first\nsecond") + el("TaskId", taskID) + el("TaskStatus", status)
	}
	if result != "" {
		const namespace = "http://schemas.datacontract.org/2004/07/PIX.QMSAPI.DataObjects"
		result = fmt.Sprintf(`<%sResult xmlns:a="%s">%s</%[1]sResult>`, op, namespace, result)
	}
	result = soap(fmt.Sprintf(`<%sResponse xmlns="http://ws.qliktech.com/QMS/11/">%s</%[1]sResponse>`, op, result))
	q.messages.add(string(b))
	q.messages.add(result)
	_, _ = io.WriteString(w, result)
}

func newView(t *testing.T, h http.Handler, password string) *View {
	host, dir := memnet.New().Host("qms", "10.0.0.1"), t.TempDir()
	qliktest.Serve(t, host, "10.0.0.1:4799", nil, h)
	v := &View{
		Dial: host.DialContext, URL: "http://qms:4799/", User: `Domain\User`,
		PasswordFile: filepath.Join(dir, "password"), EDXPasswordFile: filepath.Join(dir, "edx"),
	}
	testkit.OK(t, os.WriteFile(v.PasswordFile, []byte(password), 0o600))
	testkit.OK(t, os.WriteFile(v.EDXPasswordFile, []byte("edx\n"), 0o600))
	return v
}

func TestQlikViewTaskIsTriggeredFollowedAndAborted(t *testing.T) {
	for name, c := range map[string]struct {
		start, status, want string
		cancel              time.Duration
		aborts              bool
	}{
		"success":                        {status: "Queued|Running|Running|Completed", want: "Queued\nQlikView reports Running\nOK QlikView reports Completed"},
		"warning":                        {status: "Warning", want: "OK QlikView reports Warning: first second"},
		"failed":                         {status: "Running|Failed", want: "reload_failed…first second (log: task.txt) permanent=false"},
		"disabled":                       {status: "Disabled", want: "reload_failed…Disabled"},
		"unknown task":                   {start: "TaskNotFound", want: "unknown_document…permanent=true"},
		"ambiguous":                      {start: "CouldNotDetermineTaskByName", want: "unknown_document…task's ID"},
		"running":                        {start: "TaskIsAlreadyRunning", want: "reload_running…permanent=false"},
		"no trigger":                     {start: "NoEDXTriggerFound", want: "bad_request…External Event"},
		"service down":                   {start: "FailedToContactDistributionService", want: "unreachable…permanent=false"},
		"other error":                    {start: "OtherError", want: "reload_failed…OtherError"},
		"service restarts":               {status: "Running|!close|!503|!hang||Completed", want: "Waiting…OK"},
		"unknown status":                 {status: "Paused", want: `bad_answer…may still be running…"Paused"`},
		"access revoked":                 {status: "Running|!403|Completed", want: "denied…may still be running"},
		"canceled":                       {status: "Running", cancel: 5 * time.Second, want: "aborted", aborts: true},
		"canceled before the first poll": {status: "Running", cancel: time.Second, want: "aborted", aborts: true},
		"timeout":                        {status: "Waiting", want: "timeout", aborts: true},
	} {
		bubble(t, name, func(t *testing.T) {
			q := &qms{scheme: "NTLM", start: cmp.Or(c.start, "Success"), status: inTurn(c.status)}
			mentions(t, reload(t, newView(t, q, "Password"), "R&D <1>", c.cancel), c.want)
			if aborted := strings.Contains(fmt.Sprint(q.messages.all()), "<taskID>"+taskID+"</taskID></AbortTask>"); aborted != c.aborts {
				t.Errorf("the service received AbortTask: %t, want %t", aborted, c.aborts)
			}
		})
	}
}

func TestQlikViewWithoutPublisherUsesItsReloadEngine(t *testing.T) {
	for listedBy, want := range map[string]string{
		"GetReloadEngineServices": "OK QlikView reports Completed",
		"none":                    "reload_failed…no distribution service or reload engine",
	} {
		bubble(t, listedBy, func(t *testing.T) {
			q := &qms{scheme: "NTLM", start: "Success", status: inTurn("Completed"), listedBy: listedBy}
			mentions(t, reload(t, newView(t, q, "Password"), "R&D <1>", 0), want)
		})
	}
}

func TestRefusedQlikViewAbortNamesTheMissingRole(t *testing.T) {
	for name, c := range map[string]struct {
		abort string
		named bool
	}{
		"fault":  {soapFault("Access denied"), true},
		"status": {"403", true},
		"outage": {"close", false},
	} {
		bubble(t, name, func(t *testing.T) {
			q := &qms{scheme: "NTLM", start: "Success", status: inTurn("Running"), abort: c.abort}
			got := reload(t, newView(t, q, "Password"), "R&D <1>", 5*time.Second)
			mentions(t, got, "may still be running")
			if named := strings.Contains(got, "Document Folder Administrator"); named != c.named {
				t.Errorf("%q names the role: %t, want %t", got, named, c.named)
			}
		})
	}
}

func TestQlikViewCheckExplainsCredentialAndProtocolErrors(t *testing.T) {
	for name, c := range map[string]struct {
		service        http.Handler
		password, want string
	}{
		"Negotiate":             {&qms{scheme: "Negotiate"}, "Password\n", `accepts Domain\User`},
		"written by PowerShell": {&qms{scheme: "NTLM"}, "\xff\xfe" + utf16le("Password\r\n"), "accepts"},
		"written by Notepad":    {&qms{scheme: "NTLM"}, "\xef\xbb\xbfPassword\r\n", "accepts"},
		"wrong password":        {&qms{scheme: "NTLM"}, "password", "status 401; check the password"},
		"empty password":        {&qms{scheme: "NTLM"}, "\n", "is empty…qlikview_password_file"},
		"Basic":                 {&qms{scheme: "Basic"}, "x", "does not offer NTLM"},
		"damaged challenge":     {&qms{scheme: "NTLM AAAA"}, "x", "unexpected response to the NTLM handshake"},
		"fault":                 {reply(soapFault("Not a member")), "x", "refused…Not a member"},
		"other contract":        {reply(soap("<Other/>")), "x", `element "Other"`},
		"web page":              {reply("<html></html>"), "x", "unexpected response"},
		"redirect":              {reply("302"), "x", "status 302"},
		"huge":                  {reply("huge"), "x", "longer than 1 MiB"},
		"slow":                  {reply("hang"), "x", "timed out"},
	} {
		bubble(t, name, func(t *testing.T) {
			mentions(t, fmt.Sprint(newView(t, c.service, c.password).Check(t.Context())), c.want)
		})
	}
}

// halfBusy is the meter of a machine on which only QVS.exe works.
type halfBusy string

func (name halfBusy) Sample(context.Context, time.Time, netip.AddrPort, int) (float64, error) {
	return map[halfBusy]float64{"QVS.exe": 0.5}[name], nil
}

func TestQlikViewHealthNeedsNoCredentials(t *testing.T) {
	for status, want := range map[string]string{"200": "=healthy 500 <>", "503": "=unhealthy", "302": "=unhealthy", "hang": "=unhealthy"} {
		bubble(t, status, func(t *testing.T) {
			host, mux := memnet.New().Host("n1", "10.0.0.1"), http.NewServeMux()
			mux.Handle("/QvAjaxZfc/QvsStatus.aspx", reply(status))
			qliktest.Serve(t, host, "127.0.0.1:80", nil, mux)
			s := statusWith(t, engine.DriverQlikView, &View{}, engine.Options{
				Dial: host.DialContext, Processes: func(name string) process.Meter { return halfBusy(name) },
			})
			mentions(t, fmt.Sprintf("=%s %d <%s>", s.Health, s.Report.Permille(), s.ReportErr), want)
			mentions(t, reload(t, &View{}, "Sales", 0), "not_offered…engine.qlikview_management")
		})
	}
}

func FuzzEnvelope(f *testing.F) {
	f.Add(soap("<AbortTaskResponse/>"))
	f.Add(soapFault("a\nb"))
	f.Fuzz(func(t *testing.T, body string) {
		err := parseEnvelope("AbortTask", response{status: http.StatusOK, body: []byte(body)}, &edxStatus{})
		if err == nil && !strings.Contains(body, "AbortTaskResponse") || strings.Contains(fmt.Sprint(err), "\n") {
			t.Errorf("parseEnvelope(%q) = %v, want success only with the response element, and errors of one line", body, err)
		}
	})
}
