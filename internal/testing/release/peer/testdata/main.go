// This program is built inside a release. Its arguments are the kind of a database, its
// address, its name, the worker's name, and whether it has a clock of its own. It answers the opening,
// and each line of its input, with one line of JSON. Its imports are paths inside the release.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/internal/testing/peer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	ctx := context.Background()
	var clock countersign.Clock
	own := &stoppedClock{}
	if os.Args[5] == "true" {
		own.micros.Store(time.Now().UnixMicro())
		clock = own
	}
	db, err := open(ctx, os.Args[1], os.Args[2], os.Args[3], clock)
	answer(nil, err)
	if err != nil {
		return
	}
	worker := peer.Worker{DB: db, Name: os.Args[4]}
	traffic := &peer.Traffic{DB: db}
	outbox := &peer.Relay{DB: db, Name: worker.Name}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		switch words[0] {
		case "tour":
			tour.Take(panicking{}, db)
			answer(nil, nil)
		case "set-clock":
			micros, err := strconv.ParseInt(words[1], 10, 64)
			own.micros.Store(micros)
			answer(nil, err)
		case string(peer.StartTraffic), string(peer.AwaitTraffic), string(peer.StopTraffic):
			answer(traffic.Do(ctx, peer.Verb(words[0])))
		case string(peer.StartRelay), string(peer.ResumeRelay), string(peer.StopRelay):
			answer(outbox.Do(ctx, peer.Verb(words[0]), words[1:]...))
		case string(peer.AddToLedger):
			answer(worker.AddToLedger(ctx, words[1], words[2]))
		default:
			answer(worker.Do(ctx, peer.Verb(words[0]), words[1:]...))
		}
	}
}

type stoppedClock struct{ micros atomic.Int64 }

func (c *stoppedClock) Now() time.Time { return time.UnixMicro(c.micros.Load()).UTC() }

func open(ctx context.Context, kind, address, name string, clock countersign.Clock) (store.Backend, error) {
	switch kind {
	case "sqlite":
		return sqlite.Open(ctx, name, &sqlite.Options{BusyTimeout: time.Minute, Clock: clock})
	case "postgres":
		return postgres.Open(ctx, address, &postgres.Options{Schema: name, BusyTimeout: time.Minute, Clock: clock})
	}
	return mongo.Open(ctx, address, &mongo.Options{Database: name, BusyTimeout: time.Minute, Clock: clock})
}

func answer(done []string, err error) {
	reply := map[string]any{"Done": done}
	if err != nil {
		reply["Error"] = err.Error()
	}
	_ = json.NewEncoder(os.Stdout).Encode(reply)
}

// panicking lets the release's tour run outside a test.
type panicking struct{ testing.TB }

func (panicking) Helper()                           {}
func (panicking) Name() string                      { return "tour" }
func (panicking) Context() context.Context          { return context.Background() }
func (panicking) Errorf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
