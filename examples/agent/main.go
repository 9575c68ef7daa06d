// Command agent runs an AI agent and a pipeline over documents as flows. Its model is a fake, so it needs no API key
// and no network. The README in this folder explains it.
//
//	go run ./examples/agent                         # kills a worker during a call, and prints the provider's bill
//	go run ./examples/agent -serve localhost:8080   # serves a page on which you start, approve and stop an agent
//
// With -serve, the data is kept in agent.db, and ROLE=web or ROLE=worker runs only that half of the service.
// Add -admin localhost:9090 to serve /alerts for your monitoring.
//
// The flows are in agent.go, tools.go and pipeline.go. When you copy the service, adapt client.go and errors.go to
// your provider, and leave out demo.go, worker.go and provider.go.
package main

import (
	"context"
	"flag"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	address := flag.String("serve", "", "serve the agent's page at this `address`, such as localhost:8080")
	admin := flag.String("admin", "", "with -serve, also serve /alerts at this `address`, such as localhost:9090")
	flag.Parse()
	var err error
	switch {
	case isWorkerProcess():
		err = work(os.Args[2], os.Args[3], os.Args[4])
	case *address != "":
		err = serve(context.Background(), *address, *admin)
	default:
		err = runDemo(context.Background(), os.Stdout)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// serve runs the service until the process is told to stop.
func serve(ctx context.Context, address, admin string) error {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := sqlite.Open(ctx, "agent.db", nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	provider := newProvider()
	provider.wordDelay = 250 * time.Millisecond
	api := httptest.NewServer(provider)
	defer api.Close()

	s, err := newService(ctx, db, client{api.URL, http.DefaultClient}, app.Role(os.Getenv("ROLE")))
	if err != nil {
		return err
	}
	s.Serve(s.newServer(address, func(*http.Request) string { return "demo" })) // put your authentication here
	if admin != "" {
		s.ServeAdmin(s.newAdminServer(admin))
	}
	log.Printf("serving http://%s", address)
	return s.Run(ctx)
}
