package api_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/ushercluster/usher/agent/api"
)

// A real program uses an address such as https://admin.corp.internal, and a token from usher token create.
func ExampleClient_Nodes() {
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"items": [{"name": "n1", "state": "active"}, {"name": "n2", "state": "standby"}]}`)
	}))
	defer agent.Close()

	client, err := api.NewClient(api.ClientConfig{Address: agent.URL, Token: "TOKEN"})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Close()
	nodes, err := api.All(context.Background(), client.Nodes) // All fetches every page of the list.
	if err != nil {
		fmt.Println(err)
		return
	}
	for _, n := range nodes.Items {
		fmt.Println(n.Name, n.State)
	}
	// Output:
	// n1 active
	// n2 standby
}
