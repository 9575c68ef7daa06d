package mongo_test

import (
	"testing"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func TestRoleWithoutListIndexes(t *testing.T) {
	const unauthorised = 13
	uri := server(t)
	client := callersClient(t, uri, func(o *options.ClientOptions) { o.SetAppName(t.Name()) })
	opts := &mongo.Options{Database: freshDatabase(t)}
	s, err := mongo.Open(t.Context(), uri, opts)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	fail(t, s, "alwaysOn", bson.D{{Key: "failCommands", Value: bson.A{"listIndexes"}}, {Key: "errorCode", Value: unauthorised}, {Key: "appName", Value: t.Name()}})
	require.NoError(t, mongo.Migrate(t.Context(), client, opts))

	require.NoError(t, s.Database().Collection("countersign_events").Indexes().DropOne(t.Context(), "x3"))
	_, err = mongo.New(t.Context(), client, opts)
	require.ErrorAs(t, err, new(*store.UnusableError))
	require.ErrorContains(t, err, "{x3: 1} of countersign_events is missing")
}
