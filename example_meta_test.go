package countersign_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

func ExampleWithMeta() {
	ctx := context.Background()
	db := memory.New()
	defer db.Close()
	service := app.New(db, app.Options{Keep: app.Forever})
	sendMail := occurrence.Define[string]("send-mail", occurrence.JobOptions{})
	sendMail.Handle(service.Worker, func(ctx context.Context, to string, _ occurrence.Claimed) error {
		request := countersign.Meta(ctx, "request") // in any job, step or publisher that the request causes
		fmt.Println("mail to", to, "for", request)
		return nil
	})

	requestID := "r-7"
	ctx = countersign.WithMeta(ctx, "request", requestID) // in your HTTP middleware
	if _, err := sendMail.Record(ctx, db, "ann", nil); err != nil {
		log.Fatal(err)
	}

	if err := service.RunDue(context.Background()); err != nil {
		log.Fatal(err)
	}
	// Output: mail to ann for r-7
}
