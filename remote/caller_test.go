package remote_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/remote"
)

func TestTokensAcceptOnlyAWholeKnownToken(t *testing.T) {
	authenticate := remote.Tokens(map[string]remote.Caller{
		"first": {Name: "a"}, "from a file\n": {Name: "b"}, "": {Name: "unset"}, "twice": {Name: "c"}, "twice ": {Name: "d"},
	})
	for want, headers := range map[string][][]string{
		"a": {{"Bearer first"}, {"bearer  first"}},
		"b": {{"Bearer from a file"}},
		"": {
			nil, {""}, {"Bearer"}, {"Bearer "}, {"Bearer  "}, {"first"}, {"Basic first"}, {"Bearer firs"}, {"Bearer first1"}, {"Bearer FIRST"},
			{"Bearer twice"}, {"Bearer first", "Bearer other"},
		},
	} {
		for _, values := range headers {
			caller, err := authenticate(&http.Request{Header: http.Header{"Authorization": values}})
			assert.Equal(t, want, caller.Name, "%q", values)
			assert.Equal(t, want == "", err != nil, "%q", values)
		}
	}
	_, err := remote.Tokens(nil)(&http.Request{Header: http.Header{"Authorization": {"Bearer first"}}})
	assert.ErrorAs(t, err, new(*remote.UnauthenticatedError))
}

func TestTokensShareNoMemory(t *testing.T) {
	callers := map[string]remote.Caller{"token": {Name: "a", Rights: []remote.Right{remote.Read}}}
	authenticate := remote.Tokens(callers)
	callers["token"].Rights[0] = remote.Operate
	delete(callers, "token")
	for range 2 {
		caller, err := authenticate(&http.Request{Header: http.Header{"Authorization": {"Bearer token"}}})
		require.NoError(t, err)
		assert.Equal(t, []remote.Right{remote.Read}, caller.Rights)
		caller.Rights[0] = remote.Operate
	}
}
