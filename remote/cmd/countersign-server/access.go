package main

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote"
)

// soleCaller is the name of whoever has the token of the environment.
const soleCaller = "admin"

// An access knows the tokens that are valid now. The handler also asks it while a stream is open, so a removed token loses its streams.
type access struct {
	current atomic.Pointer[func(*http.Request) (remote.Caller, error)]
}

func (a *access) authenticate(r *http.Request) (remote.Caller, error) { return (*a.current.Load())(r) }

// useToken gives one token its rights in the default event store.
func (a *access) useToken(token string) error {
	if err := checkToken(token); err != nil {
		return fmt.Errorf("%s %w", tokenVariable, err)
	}
	scope := countersign.Scope{EventStore: countersign.DefaultScope().EventStore}
	caller := remote.Caller{Name: soleCaller, Scopes: []countersign.Scope{scope}, Rights: soleRights}
	a.current.Store(new(remote.Tokens(map[string]remote.Caller{token: caller})))
	return nil
}

// useFile takes the content of a tokens file. Only a running server accepts one without callers, so that the last can be removed.
func (a *access) useFile(contents [][]byte) error {
	callers, err := parseTokens(contents[0])
	if err != nil {
		return err
	}
	if len(callers) == 0 && a.current.Load() == nil {
		return errors.New("there is no caller")
	}
	a.current.Store(new(remote.Tokens(callers)))
	return nil
}

const (
	shortestToken = 16
	longestToken  = 4096
)

var (
	// soleRights are those of the token in the environment. It names no rights, so a right that is added here would be granted by an
	// upgrade, and nobody would have decided that.
	soleRights = []remote.Right{remote.Record, remote.Work, remote.Define, remote.Append, remote.Read, remote.Register, remote.Operate}
	allRights  = slices.Concat(soleRights, []remote.Right{remote.SignalFlows, remote.CancelFlows, remote.ReadFlows})
)

// checkToken returns an error that continues a sentence about the token, and does not quote it.
func checkToken(token string) error {
	const remedy = "make one with openssl rand -hex 32"
	switch {
	case len(token) < shortestToken:
		return fmt.Errorf("has fewer than %d characters: %s", shortestToken, remedy)
	case len(token) > longestToken:
		return fmt.Errorf("has more than %d characters: %s", longestToken, remedy)
	case strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }):
		return fmt.Errorf("has a space or a character that is not printable ASCII: %s", remedy)
	case strings.ContainsAny(token, "{}<>"):
		return fmt.Errorf("has one of { } < >, like the placeholder of a template: %s", remedy)
	}
	return nil
}

// parseTokens reads a tokens file, and returns its callers by their tokens:
//
//	{"callers": [{"name": "shop", "token": "…", "scopes": [{"eventStore": "default"}], "rights": ["record"]}]}
//
// Nothing has a default, because a value that was lost would widen a permission. An error names its line, and never has a token.
func parseTokens(content []byte) (map[string]remote.Caller, error) {
	r, err := newJSONReader(content)
	if err != nil {
		return nil, err
	}
	file := tokensFile{jsonReader: r, callers: map[string]remote.Caller{}, names: map[string]bool{}, tokens: map[string]bool{}}
	readCallers := func() error { return r.list("callers", file.readCaller) }
	if err := r.object("the file", field{name: "callers", read: readCallers}); err != nil {
		return nil, err
	}
	return file.callers, nil
}

// A tokensFile is one that is being read.
type tokensFile struct {
	*jsonReader
	callers       map[string]remote.Caller
	names, tokens map[string]bool // that it has had so far
}

func (f *tokensFile) readCaller() error {
	var caller remote.Caller
	var tokens []string
	readToken := appendTo(&tokens, f.readToken)
	err := f.object("a caller",
		field{name: "name", read: assignTo(&caller.Name, f.readName)},
		field{name: "token", read: func() error {
			if f.isAtList() { // while one token replaces another
				return f.filledList("token", readToken)
			}
			return readToken()
		}},
		field{name: "scopes", read: func() error { return f.filledList("scopes", appendTo(&caller.Scopes, f.readScope)) }},
		field{name: "rights", read: func() error { return f.filledList("rights", appendTo(&caller.Rights, f.readRight)) }},
	)
	if err != nil {
		return err
	}
	for _, token := range tokens {
		if token == caller.Name {
			return f.errorf("the token is the caller's name, which is no secret")
		}
		f.callers[token] = caller
	}
	return nil
}

func (f *tokensFile) readName() (string, error) {
	name, err := f.readIdentity("the name")
	switch {
	case err != nil:
		return "", err
	case f.names[name]:
		return "", f.errorf(`another caller has the name %s: to give one caller two tokens, write "token": ["…", "…"]`, quote(name))
	}
	f.names[name] = true
	return name, nil
}

func (f *tokensFile) readToken() (string, error) {
	token, err := readValue[string](f.jsonReader, "the token must be a string")
	if err != nil {
		return "", err
	}
	if err := checkToken(token); err != nil {
		return "", f.errorf("the token %v", err)
	}
	if f.tokens[token] {
		return "", f.errorf("the token is used twice")
	}
	f.tokens[token] = true
	return token, nil
}

func (f *tokensFile) readRight() (remote.Right, error) {
	name, err := readValue[string](f.jsonReader, "a right must be a string")
	if err == nil && !slices.Contains(allRights, remote.Right(name)) {
		err = f.errorf("the right %s is unknown: use %q", quote(name), allRights)
	}
	return remote.Right(name), err
}

func (f *tokensFile) readScope() (countersign.Scope, error) {
	var scope countersign.Scope
	readName := func(what string) func() (string, error) {
		return func() (string, error) { return f.readIdentity(what) }
	}
	readApplication := func() (bool, error) { return readValue[bool](f.jsonReader, "application must be true or false") }
	err := f.object("a scope",
		field{name: "eventStore", read: assignTo(&scope.EventStore, readName("the event store"))},
		field{name: "namespace", read: assignTo(&scope.Namespace, readName("the namespace")), isOptional: true},
		field{name: "application", read: assignTo(&scope.Application, readApplication), isOptional: true},
	)
	switch {
	case err != nil:
		return scope, err
	case scope.Application && scope.Namespace != "":
		return scope, f.errorf("a scope has either a namespace or application: write two scopes")
	case scope.EventStore == "*" || scope.Namespace == "*":
		return scope, f.errorf("* is no wildcard: name each event store, and leave out the namespace to permit all of them")
	}
	return scope, nil
}

func (f *tokensFile) readIdentity(what string) (string, error) {
	name, err := readValue[string](f.jsonReader, what+" must be a string")
	if err != nil {
		return "", err
	}
	err = countersign.CheckIdentity(what, name)
	if malformed, ok := errors.AsType[*countersign.MalformedError](err); ok {
		return "", f.errorf("%s %s", what, malformed.Reason)
	}
	if err != nil {
		return "", f.errorf("%v", err)
	}
	return name, nil
}

func assignTo[T any](variable *T, read func() (T, error)) func() error {
	return func() (err error) {
		*variable, err = read()
		return err
	}
}

func appendTo[T any](list *[]T, read func() (T, error)) func() error {
	return func() error {
		item, err := read()
		*list = append(*list, item)
		return err
	}
}
