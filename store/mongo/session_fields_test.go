package mongo

import (
	"reflect"
	"testing"

	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// sessionWith returns the type of a session whose part for the server is a Server.
func sessionWith[Server any]() reflect.Type {
	type client struct {
		Server    *Server
		CurrentRc *struct{ Level string }
	}
	return reflect.TypeOf(struct{ clientSession *client }{clientSession: nil})
}

func TestDriverWithOtherSessionFieldsIsRefused(t *testing.T) {
	assert.NoError(t, checkSessionFields(reflect.TypeFor[mongo.Session]()))

	type missing struct{ TxnNumber int64 }
	type retyped struct{ TxnNumber, Dirty int64 }
	for _, session := range []reflect.Type{sessionWith[missing](), sessionWith[retyped]()} {
		err := checkSessionFields(session)
		assert.ErrorAs(t, err, new(*store.UnusableError))
		assert.ErrorContains(t, err, "clientSession.Server.Dirty")
	}
}
