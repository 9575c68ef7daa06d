package cron_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

var SendInvoice = occurrence.Define[string]("send-invoice", occurrence.JobOptions{})

// sendInvoice prints its order. The order "bad" fails, and the order "slow" returns only after a SIGTERM.
func sendInvoice(ctx context.Context, order string, _ occurrence.Claimed) error {
	stopped, stop := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer stop()
	fmt.Println(order)
	switch order {
	case "bad":
		return errors.New("status 503")
	case "slow":
		<-stopped.Done()
	}
	return nil
}

func placeOrder(db *sqlite.Store, w http.ResponseWriter, r *http.Request) {
	order := r.FormValue("order")
	err := db.InTx(r.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?) ON CONFLICT DO NOTHING", order); err != nil {
			return err
		}
		_, err := SendInvoice.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order})
		return err
	})
	if err != nil {
		w.WriteHeader(http.StatusInternalServerError)
	}
}

func main() {
	if err := run(); err != nil && !errors.Is(err, context.Canceled) { // SIGTERM is no failure
		log.Fatal(err) // the exit code is 1
	}
}

func run() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, 55*time.Second) // cron starts the program each minute
	defer cancel()

	db, err := sqlite.Open(ctx, os.Getenv("SHOP_DATABASE"), nil)
	if err != nil {
		return err
	}
	defer db.Close()
	worker := occurrence.WorkerOptions{Timeout: 40 * time.Second} // a job that hangs must fail before the deadline
	service := app.New(db, app.Options{Worker: worker, Keep: 30 * 24 * time.Hour})
	SendInvoice.Handle(service.Worker, sendInvoice)
	return service.RunDue(ctx)
}

func routeScheduler(mux *http.ServeMux, service *app.Service) {
	mux.HandleFunc("POST /run-due", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 55*time.Second) // below the request's timeout
		defer cancel()
		if err := service.RunDue(ctx); err != nil {
			log.Println(err)
			w.WriteHeader(http.StatusInternalServerError)
		}
	})
}
