package remote_test

import (
	"context"
	"fmt"
	"log"
	"net/http/httptest"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/memory"
)

// A limit holds for all tenants, so only a caller with the whole event store can change it.
func ExampleClient_ConfigureLimitKey() {
	const platformToken, tenantToken = "token-of-the-platform", "token-of-one-tenant"
	db := memory.New()
	defer db.Close()
	rights := []remote.Right{remote.Work, remote.Define}
	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(map[string]remote.Caller{
		platformToken: {Name: "platform", Scopes: []countersign.Scope{{EventStore: "default"}}, Rights: rights},
		tenantToken:   {Name: "tenant", Scopes: []countersign.Scope{countersign.DefaultScope()}, Rights: rights},
	})})
	if err != nil {
		log.Fatal(err)
	}
	server := httptest.NewServer(handler)
	defer server.Close()
	defer handler.Close()

	endpoint := occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 2, PerKey: true})
	for _, token := range []string{platformToken, tenantToken} {
		client := remote.NewClient(nil, server.URL, remote.ClientOptions{Token: token})
		err := endpoint.Configure(context.Background(), client, occurrence.ConfigureLimitKey{Key: "shop.example.com", Concurrency: 10})
		fmt.Println(err)
		client.Close()
	}
	// Output:
	// <nil>
	// remote: caller "tenant" may not use all of event store "default"; name one of its scopes, or add this one at the server
}
