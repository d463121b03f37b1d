package door

import (
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// problem is an answer that the door makes itself. Code is stable and goes into
// X-Usher-Error and the metrics; Title is for people.
type problem struct {
	Status int
	Code   string
	Title  string
	retry  time.Duration // Retry-After; 0 for none
	own    bool          // the site's own words, of which the first line is the heading

	methods []string // with 405: those that are allowed; none: all that the door passes on
	allow   string   // the same as a field

	heading string // of the page; "": what HTTP calls the status
	links   []link // below its text
}

// Problems. They tell nothing of nodes, addresses or errors inside.
var (
	problemMethod           = &problem{Status: http.StatusMethodNotAllowed, Code: "method", Title: "This method is not served here."}
	problemTarget           = &problem{Status: http.StatusRequestURITooLong, Code: "target_too_long", Title: "The address is longer than 32 KiB."}
	problemHead             = &problem{Status: http.StatusBadRequest, Code: "bad_head", Title: "The request is not HTTP/1.1 as it should be."}
	problemFields           = &problem{Status: http.StatusRequestHeaderFieldsTooLarge, Code: "too_many_fields", Title: "The request has more than 200 header fields, or more than 60 KiB of them."}
	problemMisdirected      = &problem{Status: http.StatusMisdirectedRequest, Code: "misdirected", Title: "This host is served by HTTP/1.1 alone, on a connection of its own (door.http2)."}
	problemNotFound         = &problem{Status: http.StatusNotFound, Code: "not_found", Title: "There is nothing here."}
	problemToken            = &problem{Status: http.StatusUnauthorized, Code: "bad_token", Title: "Your sign-in is not valid, or has ended. Please sign in again."}
	problemHandshake        = &problem{Status: http.StatusBadRequest, Code: "bad_handshake", Title: "The WebSocket handshake is not as it should be."}
	problemVersion          = &problem{Status: http.StatusUpgradeRequired, Code: "websocket_version", Title: "Only WebSocket version 13 is spoken here."}
	problemTooLarge         = &problem{Status: http.StatusRequestEntityTooLarge, Code: "body_too_large", Title: "The request body is larger than allowed."}
	problemBodyStalled      = &problem{Status: http.StatusRequestTimeout, Code: "body_stalled", Title: "The request body did not arrive in time (door.body_idle_timeout)."}
	problemSeat             = &problem{Status: http.StatusPaymentRequired, Code: "no_seat", Title: "No license seat is free for this session."}
	problemTooManyOfAddress = &problem{Status: http.StatusTooManyRequests, Code: "too_many_requests_of_address", Title: "Too many requests from your address are in progress.", retry: 5 * time.Second}
	problemCrossSite        = &problem{Status: http.StatusForbidden, Code: "cross_site", Title: "Leave from the application's own page."}
	problemOrigin           = &problem{Status: http.StatusForbidden, Code: "cross_site", Title: "A page of another site opened this WebSocket. Its host is not in door.websocket_origins."}

	problemTwoWays = &problem{
		Status: http.StatusBadRequest, Code: "two_ways", heading: "This address is not plain",
		Title: "The application could read this address, or the name of a document in it, in two ways. Here it must be without doubled or encoded slashes, dot segments, semicolons and double encoding.",
	}

	problemSignIn      = &problem{Status: http.StatusUnauthorized, Code: "sign_in", heading: "Please sign in", Title: "Only signed-in users may come here."}
	problemSignInFrame = &problem{
		Status: http.StatusUnauthorized, Code: "sign_in", heading: "Please sign in", Title: "This part of the page is for signed-in users.",
		links: []link{{Text: "Sign in", Window: "_top"}},
	}
	problemSignInForm = &problem{
		Status: http.StatusUnauthorized, Code: "sign_in", heading: "Please sign in", Title: "Your sign-in has ended, and what you sent has not arrived. Sign in in another tab, then reload this page to send it again.",
		links: []link{{Text: "Sign in in another tab", To: "/", Window: "_blank"}},
	}
	problemNoLogin = &problem{
		Status: http.StatusBadRequest, Code: "sign_in_answer", heading: "This is no sign-in", Title: "The address is not what the provider sends users back to, or it is old.",
		links: []link{{Text: "Go to the start", To: "/"}},
	}
	problemNoCookies = &problem{
		Status: http.StatusForbidden, Code: "sign_in_cookies", heading: "Signing in does not work",
		Title: "The provider has sent you back three times, and your browser has not kept who you are. Allow cookies for this site, and see whether the clock of your computer is right.",
		links: []link{{Text: "Try again", To: "/"}},
	}
	problemNoHost = &problem{
		Status: http.StatusForbidden, Code: "sign_in_host", heading: "You cannot sign in there",
		Title: "The address that you want to go to has no https, or is none of this site any more. Please tell whoever runs it: usher provider test says more.",
	}
	problemRefused = &problem{
		Status: http.StatusForbidden, Code: "sign_in_refused", heading: "You are not signed in", Title: "The provider has not signed you in.", links: []link{{Text: "Try again", To: "/"}},
	}
	problemTicket = &problem{Status: http.StatusForbidden, Code: "sign_in_ticket", heading: "You are not signed in", Title: "Your computer's Kerberos ticket does not sign you in here."}

	problemNotAllowed = &problem{
		Status: http.StatusForbidden, Code: "sign_in_not_allowed", heading: "You may not come in", Title: "The provider knows you, but your account is not allowed here. Ask whoever runs this site.",
	}
	problemFailedLogins = &problem{
		Status: http.StatusTooManyRequests, Code: "too_many_requests_of_address", heading: "Signing in does not work now",
		Title: "Too many sign-ins from your address have failed. Please try again in a minute.", retry: 30 * time.Second,
	}

	problemPassKey           = &problem{Status: http.StatusServiceUnavailable, Code: "sign_in_key", Title: "This server does not know your sign-in yet. Please try again.", retry: 1 * time.Second}
	problemNoProvider        = &problem{Status: http.StatusServiceUnavailable, Code: "sign_in_unset", Title: "Nobody can sign in here yet: the site has no provider (sign_in.provider, sign_in.url).", retry: 30 * time.Second}
	problemNotReady          = &problem{Status: http.StatusServiceUnavailable, Code: "not_ready", Title: "The cluster is starting. Please try again.", retry: 2 * time.Second}
	problemNoEngine          = &problem{Status: http.StatusServiceUnavailable, Code: "no_engine", Title: "No engine can take a session now. Please try again.", retry: 5 * time.Second}
	problemEngineUnreachable = &problem{Status: http.StatusServiceUnavailable, Code: "engine_unreachable", Title: "The engine does not take connections now. Please try again.", retry: 2 * time.Second}
	problemOwnerUnreachable  = &problem{Status: http.StatusServiceUnavailable, Code: "owner_unreachable", Title: "The server of this session cannot be reached now. Please try again.", retry: 1 * time.Second}
	problemNoQuorum          = &problem{Status: http.StatusServiceUnavailable, Code: "no_quorum"}
	problemTooManyRequests   = &problem{Status: http.StatusServiceUnavailable, Code: "too_many_requests", Title: "Too many requests are under way. Please try again.", retry: 5 * time.Second}
	problemConnectionLost    = &problem{Status: http.StatusBadGateway, Code: "connection_lost", Title: "The connection to the engine was lost before it answered.", retry: 1 * time.Second}
	problemBadAnswer         = &problem{Status: http.StatusBadGateway, Code: "bad_answer", Title: "The engine's answer was not HTTP."}
	problemTimeout           = &problem{Status: http.StatusGatewayTimeout, Code: "engine_timeout", Title: "The engine did not answer in time (door.head_timeout)."}
	problemInternal          = &problem{Status: http.StatusInternalServerError, Code: "internal", Title: "The door could not serve this."}
)

// bodyStalled is the reason of the fast path's problemBodyStalled.
const bodyStalled = "the body made no progress"

// problemOf is the answer to a request that is not HTTP as it should be. The reason is a
// constant phrase that holds nothing of the request.
func problemOf(bad *http1.Error) *problem {
	of := *problemHead
	switch bad.Status {
	case http.StatusMethodNotAllowed:
		return problemMethod
	case http.StatusRequestURITooLong:
		return problemTarget
	case http.StatusRequestHeaderFieldsTooLarge:
		of = *problemFields
	case http.StatusRequestTimeout:
		if bad.Reason == bodyStalled {
			return problemBodyStalled
		}
		of.Code = "head_stalled"
	}
	of.Status = bad.Status
	of.Title = "This is not a request as it should be: " + bad.Reason + "."
	return &of
}

// problemNoRule is the answer when a rule leaves no engine. It names the rule: whoever
// wrote it is who has to be told.
func problemNoRule(by string) *problem {
	return &problem{
		Status: http.StatusServiceUnavailable, Code: "no_engine_allowed",
		Title: "The rule " + by + " leaves no engine for this.", retry: 30 * time.Second,
	}
}

// problemDead is the answer while a dead engine has time to come back.
func problemDead(left time.Duration) *problem {
	return &problem{
		Status: http.StatusServiceUnavailable, Code: "engine_dead",
		Title: "The engine has stopped. It is given a moment to come back.", retry: max(left, time.Second),
	}
}
