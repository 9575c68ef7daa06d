// Command welcome is the first program of docs/guides/flows.md. It is apart from the other snippets so that the guide
// can quote all of it.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

// User is the flow's input.
type User struct{ Email string }

// Welcome is a kind of flow. It takes a User, and has no result.
var Welcome = flow.Define[User, struct{}]("welcome", flow.Options{})

func welcome(f *flow.Run, user User) (struct{}, error) {
	if err := flow.Sleep(f, "wait", 10*time.Second); err != nil { // survives restarts, and could last for days
		return struct{}{}, err
	}
	return flow.Step(f, "mail", func(_ context.Context, key string) (struct{}, error) {
		log.Println("mail to", user.Email, "with the idempotency key", key)
		return struct{}{}, nil
	})
}

func run(ctx context.Context) error {
	db, err := sqlite.Open(ctx, "shop.db", nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	service := app.New(db, app.Options{Keep: 30 * 24 * time.Hour})
	Welcome.Handle(service.Worker, welcome)

	_, err = Welcome.Start(ctx, db, User{Email: "ann@example.com"}, &occurrence.RecordOptions{ID: "user-1"})
	if err != nil {
		return err
	}
	return service.Run(ctx) // until Ctrl-C
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}
