//go:build linux

package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

const (
	state  = `document.getElementById('state')?.textContent`
	notice = `document.getElementById('usher-notice')?.dataset.state`
	gray   = `document.getElementById('shiny-disconnected-overlay')`

	// prepare uploads a file, and records the clicks and their echoes.
	prepare = `window.clicks = []; window.echoes = []; window.notices = 0;
		Shiny.addCustomMessageHandler('echo', m => { echoes.push(m.number + ':' + m.text.length); });
		window.press = (size = 1, times = 1) => {
			const number = clicks.length;
			clicks.push(number + ':' + size * times);
			Shiny.setInputValue('click', {number, text: '€'.repeat(size), times}, {priority: 'event'});
		};
		new MutationObserver(() => { if (` + notice + `) notices++; }).observe(document.body, {childList: true});
		const chosen = new DataTransfer();
		chosen.items.add(new File(['uploaded\n'], 'a.txt'));
		document.getElementById('file').files = chosen.files;
		void $('#file').trigger('change');`
)

func (t *trial) deploy() {
	t.on(1, "for app in r python data; do usher app deploy /root/$app --host apps.example --yes; done")
}

func (t *trial) openShiny(apps ...string) (pages []tab) {
	for _, app := range apps {
		p := t.open("apps.example", "/"+app+"/", state)
		p.do(prepare)
		p.until(state + ".includes('uploaded')")
		pages = append(pages, p)
	}
	return pages
}

func press(pages []tab, arguments string) {
	for _, p := range pages {
		p.do("press(" + arguments + ")")
	}
}

// survive checks that each click has run once and in order, in the session that has the file.
func (t *trial) survive(pages []tab, what string) {
	began := time.Now()
	press(pages, "")
	for _, p := range pages {
		p.until(gray + " || echoes.length >= clicks.length && " + state + ".endsWith(` ${clicks.length} uploaded`)")
		p.want("[!"+gray+", !"+notice+", echoes.join() === clicks.join()]", "[true,true,true]")
	}
	t.passed("%d pages survive %s, and work after %.2f s", len(pages), what, time.Since(began).Seconds())
}

// openOnFirst opens a page of each app on n1, through the door of n2.
func (t *trial) openOnFirst() (pages []tab) {
	t.useDoor(2)
	t.onlyOn(1, func() {
		t.deploy()
		pages = t.openShiny("r", "python", "data")
	})
	return pages
}

func (t *trial) closeAll(pages []tab) {
	for _, p := range pages {
		t.must(p.Close())
	}
}

func (t *trial) gaps() {
	pages := t.openOnFirst()
	t.loseConnections(pages)
	t.loseAgents(pages)
	t.closeAll(pages)
}

func (t *trial) loseConnections(pages []tab) {
	t.balancer.Cut()
	t.survive(pages, "a dropped connection")
	t.passed("that gap has shown %s notices", pages[0].do("notices"))

	rng := rand.New(rand.NewPCG(1, 0))
	for range 100 {
		press(pages, fmt.Sprint(1+rng.IntN(4)/3*rng.IntN(40_000)))
		t.pause(time.Duration(rng.IntN(1<<rng.IntN(11))) * time.Millisecond)
		if rng.IntN(2) == 0 {
			t.balancer.Cut()
		}
	}
	t.survive(pages, "100 clicks between random cuts")

	press(pages[:2], "1000, 24000")
	t.survive(pages, "an output of 72 MB")

	press(pages[:1], "1000, 1000")
	t.must(pages[0].Do("Page.setWebLifecycleState", map[string]string{"state": "frozen"}, nil))
	t.pause(20 * time.Second)
	t.must(pages[0].Do("Page.setWebLifecycleState", map[string]string{"state": "active"}, nil))
	t.survive(pages, "an output for a frozen tab")

	t.shell("ip address delete 10.0.0.254/24 dev br0; ip address add 10.0.0.253/24 dev br0")
	t.survive(pages, "a silent connection and a new address")

	t.useDoor(253) // Nothing listens there.
	t.balancer.Cut()
	press(pages, "")
	pages[0].until(notice + " === 'reconnecting' && document.querySelector('#usher-notice button')")
	t.pause(90 * time.Second)
	t.useDoor(2)
	t.survive(pages, "90 s without a door")
}

func (t *trial) loseAgents(pages []tab) {
	const kill, voters = "systemctl kill --signal KILL usher; systemctl stop usher", `usher status --output json | grep -q '"reachable": 3'`
	t.useDoor(3)
	t.on(2, kill)
	t.survive(pages, "the loss of their door")
	t.on(2, "systemctl start usher")
	t.await(voters)

	t.on(1, "systemctl restart usher")
	t.survive(pages, "a restart of their engine's agent")

	t.on(1, kill)
	press(pages, "")
	t.pause(45 * time.Second) // longer than the hold of a session or a home
	t.on(1, "systemctl start usher")
	t.survive(pages, "a crash of their engine's agent, which was down for 45 s")
	t.await(voters)
}

func (t *trial) endings() {
	pages := t.openOnFirst()
	forced := pages[1]
	forced.do("Shiny.shinyapp.$allowReconnect = 'force'")
	const session = "Shiny.shinyapp.config.sessionId"
	before := forced.do(session)
	t.shell("ip link set v1 nomaster") // n1 leaves the bridge.
	forced.until(session + " !== " + before + " && !" + notice + " && !" + gray)
	forced.do("press()")
	forced.until("echoes.length === 1")
	t.passed("a page with allowReconnect continues on another node")
	pages[0].want(notice, `"reconnecting"`)
	pages[0].do("document.querySelector('#usher-notice button').click()")
	pages[0].until("/^n[23] 0/.test(" + state + ")")
	t.passed("the notice lets another user start over")
	t.pause(40 * time.Second) // until another node may take over the home
	newcomer := t.open("apps.example", "/data/", state)
	t.shell("ip link set v1 master br0")
	pages[2].until(notice + " === 'ended' && " + gray)
	t.passed("a page ends when its app's home has moved")

	t.await(`usher status --output json | grep -q '"reachable": 3'`)
	t.on(3, `for id in $(usher session list --output json | grep -oE '[0-9a-f]{32}' | sort -u); do usher session close $id; done`)
	pages[0].until(notice + " === 'ended' && " + gray)
	t.passed("usher session close ends a page")
	t.closeAll(append(pages, newcomer))
}

func (t *trial) upgrade() {
	var pages []tab
	t.deploy()
	for machine := 1; machine <= 3; machine++ {
		t.useDoor(machine%3 + 1)
		t.onlyOn(machine, func() { pages = append(pages, t.openShiny("r", "r", "r", "r", "python", "python", "python")...) })
		pages = append(pages, t.openShiny("data")...)
		t.on(machine, "/root/install.sh /root/next")
	}
	press(pages, "")
	began := time.Now()
	if said := t.on(1, "usher node restart --all --keep-apps --yes"); !strings.Contains(said, "3 nodes restarted; 0 open pages") {
		t.must(fmt.Errorf("want three restarts without a disconnected page:\n%s", said))
	}
	t.survive(pages, fmt.Sprintf("an upgrade that took %.0f s", time.Since(began).Seconds()))
	t.await("usher status | grep -q 'still runs version'")
	const process = "systemctl show --value --property MainPID usher-apps"
	before := strings.TrimSpace(t.on(3, process))
	t.closeAll(pages)
	t.await(process + " | grep -qvx -e 0 -e " + before)
	t.passed("the engine restarts once its pages are closed")
}
