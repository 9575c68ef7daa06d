package port

import (
	"errors"
	"reflect"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Client stands for a remote.Client that lacks ConfigureLimitKey. The tests of module remote show that the current one passes.
type Client struct{}

func TestOlderRemoteClientCannotCarryLimits(t *testing.T) {
	type wrapper struct{ *Client }
	here := reflect.TypeFor[Client]().PkgPath()
	assert.ErrorIs(t, checkCarriesLimits(&Client{}, here), errors.ErrUnsupported)
	assert.ErrorIs(t, checkCarriesLimits(wrapper{&Client{}}, here), errors.ErrUnsupported)
	assert.NoError(t, checkCarriesLimits(&struct{}{}, here))
	assert.NoError(t, CheckCarriesLimits(&Client{}), "a user's type of that name")
}
