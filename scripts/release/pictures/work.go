//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/cookiejar"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// nightly is the task whose page is shown.
const nightly = "flights-nightly"

// arrivals is the time over which the users arrive. The chart gets one value per minute.
const arrivals = 10 * time.Minute

// work creates the sessions, tasks and settings that the screenshots show.
func (d *demonstration) work(ctx context.Context) error {
	c, err := api.NewClient(api.ClientConfig{Address: d.Nodes[0].API, Token: d.Token})
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.SetSetting(ctx, "door.trusted_networks", "127.0.0.0/8"); err != nil {
		return err
	}
	if _, err := c.SetSetting(ctx, "sign_in.access", "open"); err != nil { // The browser that takes the pictures names no user.
		return err
	}
	if _, err := c.SetSetting(ctx, "user.source", "header"); err != nil {
		return err
	}
	// The demo's own task runs twice a minute, which is unrealistic and fails on a busy machine.
	if err := c.RemoveTask(ctx, "reload-sales"); err != nil {
		return err
	}
	tasks := map[string]api.TaskSpec{
		"sales-hourly":     {Document: "sales", Cron: "45 * * * *"},
		"inventory-hourly": {Document: "inventory", Cron: "15 * * * *"},
		nightly:            {Document: "flights", Cron: "30 2 * * *"},
		"people-daily":     {Document: "people", Cron: "0 6 * * *"},
	}
	for name, t := range tasks {
		if _, err := c.PutTask(ctx, name, t); err != nil {
			return err
		}
	}
	for range 3 {
		for name := range tasks {
			if _, err := c.RunTask(ctx, name); err != nil {
				return err
			}
		}
		if err := wait(ctx, c); err != nil {
			return err
		}
	}
	if _, err := c.SetSetting(ctx, "session.idle_timeout", "45m"); err != nil {
		return err
	}
	documents := []string{"sales", "sales", "inventory", "flights", "people"}
	users := []string{"zoe"}
	for name := range strings.FieldsSeq("ben carla david emma farid grace hugo ines jonas kira liam mona nils olga paul rosa sven tara") {
		for initial := 'b'; initial <= 'x'; initial++ {
			users = append(users, name+"."+string(initial))
		}
	}
	for i, user := range users {
		// The users arrive in waves, so that the chart has a shape.
		wave := 1 + 0.6*math.Sin(float64(i)/30)
		select {
		case <-time.After(time.Duration(wave * float64(arrivals) / float64(len(users)))):
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := visit(ctx, d.Nodes[i%len(d.Nodes)].Door+"/doc/"+documents[i%len(documents)], user, 3-i%3); err != nil {
			return err
		}
	}
	return nil
}

// wait returns once every task has run and none is still running.
func wait(ctx context.Context, c *api.Client) error {
	for {
		l, err := c.Tasks(ctx)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(l.Items, func(t api.Task) bool { return t.Open > 0 || t.Last == nil }) {
			return nil
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// visit opens a document several times in one session, as a user whom a proxy in front has signed in.
func visit(ctx context.Context, address, user string, times int) error {
	jar, err := cookiejar.New(nil)
	if err != nil {
		return err
	}
	browser := http.Client{Jar: jar}
	for range times {
		if err := get(ctx, &browser, address, user); err != nil {
			return err
		}
	}
	return nil
}

func get(ctx context.Context, browser *http.Client, address, user string) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, address, http.NoBody)
	if err != nil {
		return err
	}
	r.Header.Set("X-Forwarded-User", user)
	resp, err := browser.Do(r)
	if err != nil {
		return fmt.Errorf("open a document: %w", err)
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}
