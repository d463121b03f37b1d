package config

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/agnivade/levenshtein"
)

// Problem is one error in a configuration.
type Problem struct {
	Key   string // Field.Key, or "" for the file as a whole
	Where Origin // where the value came from; "" for a default
	What  string
	Next  string // the next step for the operator
}

// Error returns the problem as one line, without the next step.
func (p Problem) Error() string {
	var b strings.Builder
	if p.Where != "" {
		b.WriteString(string(p.Where) + ": ")
	}
	if p.Key != "" {
		b.WriteString(p.Key + ": ")
	}
	b.WriteString(p.What)
	return b.String()
}

// Problems lists all errors in a configuration, in the order of Fields.
type Problems []Problem

// Error returns two lines for each problem: what is wrong, and the next step.
func (p Problems) Error() string {
	var b strings.Builder
	for i, one := range p {
		if i > 0 {
			b.WriteByte('\n')
		}
		b.WriteString(one.Error())
		if one.Next != "" {
			b.WriteString("\nnext: " + one.Next)
		}
	}
	return b.String()
}

// Locate returns a copy of p with empty Where fields filled in from origins.
func (p Problems) Locate(origins Origins) Problems {
	out := make(Problems, len(p))
	for i, one := range p {
		if one.Where == "" {
			one.Where = origins[one.Key]
		}
		out[i] = one
	}
	return out
}

// errOrNil returns p as an error, or nil if p is empty.
func (p Problems) errOrNil() error {
	if len(p) == 0 {
		return nil
	}
	return p
}

// Closest returns the element of words that word is probably a misspelling of, or "" if none is similar. If several are equally
// close, the first wins.
func Closest(word string, words []string) string {
	// Swapped letters count as two edits, so a word of four letters may have that many.
	edits := max(len(word)/3, min(len(word)-2, 2))
	best, distance := "", min(edits, 3)+1
	for _, w := range words {
		if d := levenshtein.ComputeDistance(word, w); d < distance {
			best, distance = w, d
		}
	}
	return best
}

// suggestion returns the advice for an unknown configuration key: the key that was probably meant, or to remove it if none is similar.
func suggestion(key string) string {
	var words []string
	for _, f := range Fields() {
		if f.Flag == strings.ReplaceAll(key, "_", "-") { // the user wrote the flag's name instead of the key's
			return suggestKey(f.Key)
		}
		words = append(words, f.Key)
		if section, _, nested := strings.Cut(f.Key, "."); nested {
			words = append(words, section)
		}
	}
	best := Closest(key, words)
	if best == "" {
		return "remove it; usher agent --print-config shows every key"
	}
	return suggestKey(best)
}

func suggestKey(key string) string {
	if section, name, nested := strings.Cut(key, "."); nested {
		return fmt.Sprintf("did you mean %s, in section %s?", name, section)
	}
	return fmt.Sprintf("did you mean %s?", key)
}

// ErrPermanent marks errors that a restart will not fix. A supervisor should not restart the agent until an operator has
// intervened.
var ErrPermanent = errors.New("permanent configuration error")

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

func (e permanentError) Is(target error) bool { return target == ErrPermanent }

// Permanent wraps err so that it matches ErrPermanent, which tells a supervisor that restarting the agent will not help. It returns err
// unchanged if err is nil or its cause may be transient, because a supervisor that gave up then would keep the node down unnecessarily.
func Permanent(err error) error {
	if err == nil || isTransient(err) {
		return err
	}
	return permanentError{err}
}

// NotPermanent undoes Permanent, so that a supervisor restarts the agent after the error. If err wraps the result of a call of
// Permanent, it returns the error that was passed to that call. Otherwise it returns err unchanged.
func NotPermanent(err error) error {
	if p, ok := errors.AsType[permanentError](err); ok {
		return p.error
	}
	return err
}

func isTransient(err error) bool {
	errno, _ := errors.AsType[syscall.Errno](err)
	return IsAddressMissing(err) || slices.Contains([]syscall.Errno{
		syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EDQUOT, // resource exhaustion
		syscall.ESTALE, syscall.ETIMEDOUT, syscall.EHOSTDOWN, syscall.ENOTCONN, // a network file system is unreachable
	}, errno)
}

// IsAddressMissing reports whether an address cannot be bound or advertised because this machine does not have it, or
// cannot resolve its name. The same errors from dialing are about another machine's address, and do not count.
func IsAddressMissing(err error) bool {
	const windowsAddrNotAvail = syscall.Errno(10049) // package syscall lacks WSAEADDRNOTAVAIL
	if op, ok := errors.AsType[*net.OpError](err); !ok || op.Op != "listen" {
		return errors.Is(err, ErrNoAddressYet)
	}
	_, unresolved := errors.AsType[*net.DNSError](err)
	return unresolved || errors.Is(err, syscall.EADDRNOTAVAIL) || errors.Is(err, windowsAddrNotAvail)
}

// ListenError describes a failure to listen on addr. If the port is privileged or in use, the error also says what to do. what names the
// listener, and flag is the flag that sets its address.
func ListenError(what, addr, flag string, err error) error {
	const windowsInUse, windowsReserved = syscall.Errno(10048), syscall.Errno(10013) // WSAEADDRINUSE and WSAEACCES
	onWindows := errors.Is(err, windowsInUse) || errors.Is(err, windowsReserved)
	if _, port, _ := net.SplitHostPort(addr); port != "" && errors.Is(err, syscall.EACCES) {
		return fmt.Errorf("open %s: %w: a port below 1024 needs root or CAP_NET_BIND_SERVICE; or choose a higher one with %s", what, err, flag)
	}
	if !onWindows && !errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("open %s: %w", what, err)
	}
	hint := ""
	if _, port, _ := net.SplitHostPort(addr); port == "14747" {
		hint = " (probably another usher agent)"
		if onWindows {
			hint = " (another usher agent, or QlikView Server)"
		}
	} else if port == "53" {
		hint = " (a local resolver such as systemd-resolved usually leaves the machine's own IP address free)"
	} else if errors.Is(err, windowsReserved) || onWindows && (port == "80" || port == "443") {
		hint = " (perhaps through http.sys, as by IIS or Qlik; netsh http show servicestate lists its users)"
	}
	return fmt.Errorf("open %s: %s is in use by another program%s: stop that program, or choose another address with %s: %w", what, addr,
		hint, flag, err)
}
