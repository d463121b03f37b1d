package main

import (
	"context"
	"fmt"

	"github.com/ushercluster/usher/agent/api"
)

// demoFinance is a document that only Ada may open.
const (
	demoFinance    = "finance"
	demoFinanceCSV = `quarter,department,budget,spent
Q1,Sales,120000,118400
Q1,Research,310000,322950
Q2,Sales,125000,119720
Q2,Research,305000,298110
Q3,Sales,125000,131060
Q3,Research,305000,301870
Q4,Sales,140000,138900
Q4,Research,320000,317640
`
)

// grantDocuments gives the demo's users different permissions. A document without a grant is closed to everyone.
func (d *demo) grantDocuments(ctx context.Context, c *api.Client) error {
	for name, g := range map[string]api.GrantSpec{
		demoFinance: {Document: demoFinance, To: []string{"group:finance"}},
		d.task:      {Document: d.task, To: []string{"group:finance", "group:sales"}},
		demoSaved:   {Document: demoSaved, To: []string{"signed-in"}},
		"inventory": {Document: "inventory", To: []string{"signed-in"}},
	} {
		if _, err := c.PutGrant(ctx, name, g); err != nil {
			return fmt.Errorf("grant %s: %w", g.Document, err)
		}
	}
	return nil
}
