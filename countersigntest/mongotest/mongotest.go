package mongotest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/mongo"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// New returns an empty database on a server, and drops it when the test ends. The server must be a replica set; one
// node is enough.
//
// If the connection string is empty, the variable COUNTERSIGN_TEST_MONGO_URI has it. If that is not set either, the
// test is skipped, or fails if COUNTERSIGN_TEST_REQUIRE lists "mongo" or an unknown name.
func New(t testing.TB, server string) *countersigntest.Database[*mongo.Store] {
	t.Helper()
	if server == "" {
		server = serverenv.Mongo.Address(t)
	}
	name := fmt.Sprintf("countersign_test_%016x", rand.Uint64())
	t.Cleanup(func() {
		if err := drop(server, name); err != nil {
			t.Errorf("mongotest: drop the database: %v", err)
		}
	})
	return countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*mongo.Store, error) {
		return mongo.Open(ctx, server, &mongo.Options{Database: name, Clock: o.Clock, Faults: o.Faults})
	})
}

func drop(server, name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := driver.Connect(options.Client().ApplyURI(server))
	if err != nil {
		return errors.New("the connection string can't be read") // the driver's error quotes it
	}
	defer func() { _ = client.Disconnect(ctx) }()
	return client.Database(name).Drop(ctx)
}
