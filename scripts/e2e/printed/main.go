// Command printed is the reader's browser for run.sh. It opens a URL in Chromium, which trusts the roots in $HOME/.pki/nssdb, does
// what a user would on the pages that follow, and prints the text and the address of the last one:
//
//	printed PASSWORD URL TEXT
//
// It signs in as ada, and authorizes a terminal if the URL comes from usher login. It ends when a page contains TEXT, or
// Chromium shows an error page.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/ushercluster/usher/scripts/kit/browser"
)

// step acts once on each page, and returns the page's text if that is the last one.
const step = `((password, wanted) => {
	const one = selector => document.querySelector(selector), text = document.body?.innerText ?? '';
	if (text.includes(wanted) || location.protocol == 'chrome-error:' && text.includes('ERR_')) return text + '\n' + location.href;
	if (window.acted || document.readyState != 'complete') return '';
	if (one('[name=username]')) {
		one('[name=username]').value = 'ada';
		one('[name=password]').value = password;
	}
	const next = one('[name=username], [name=login]')?.form.querySelector('button:not([type=button])') ?? one('a[href^="/console/sign-in"]');
	window.acted = !!next;
	next?.click();
	return '';
})(%q, %q)`

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: printed PASSWORD URL TEXT")
		os.Exit(2)
	}
	err := browser.Do(context.Background(), func(t browser.T) {
		// Without rules, the names resolve as the hosts file says.
		tab := browser.Start(t, "--no-proxy-server", "--host-resolver-rules=EXCLUDE *").Open("about:blank")
		tab.Do("Page.navigate", map[string]any{"url": os.Args[2]}, nil)
		text := ""
		for end := time.Now().Add(3 * time.Minute); text == ""; time.Sleep(200 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("the browser has stopped at %s", tab.Eval("location.href + ' ' + document.body.innerText"))
			}
			_ = json.Unmarshal([]byte(tab.Eval(fmt.Sprintf(step, os.Args[1], os.Args[3]))), &text) // A page that is being left has no result.
		}
		fmt.Println(text)
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
