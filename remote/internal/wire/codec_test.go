package wire_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

// A path leads from a request to one of its fields.
type path []protoreflect.FieldDescriptor

// requestPaths returns the paths of all fields of all requests, at any depth.
func requestPaths(t *testing.T) (all []path) {
	var visit func(protoreflect.MessageDescriptor, path)
	visit = func(message protoreflect.MessageDescriptor, above path) {
		require.Less(t, len(above), 10, "a request must not contain its own type: nothing else bounds the depth of the scan")
		for i := range message.Fields().Len() {
			field := message.Fields().Get(i)
			p := append(slices.Clone(above), field)
			all = append(all, p)
			if field.Message() != nil {
				visit(field.Message(), p)
			}
		}
	}
	methods := (&pb.Scope{}).ProtoReflect().Descriptor().ParentFile().Services().Get(0).Methods()
	for i := range methods.Len() {
		visit(methods.Get(i).Input(), nil)
	}
	return all
}

func (p path) last() protoreflect.FieldDescriptor { return p[len(p)-1] }

func (p path) request() proto.Message { return dynamicpb.NewMessage(p[0].ContainingMessage()) }

// binary returns a request in which the last field has this content.
func (p path) binary(content []byte) []byte {
	for _, field := range slices.Backward(p) {
		content = protowire.AppendBytes(protowire.AppendTag(nil, field.Number(), protowire.BytesType), content)
	}
	return content
}

// json returns a request in which the last field has this value, or a list with it.
func (p path) json(value string) []byte {
	for _, field := range slices.Backward(p) {
		if field.IsList() {
			value = "[" + value + "]"
		}
		value = fmt.Sprintf(`{%q: %s}`, field.JSONName(), value) // the field "value" of a map's entry serves as its key
	}
	return []byte(value)
}

// text returns the string in the last field of m.
func (p path) text(m proto.Message) string {
	value := protoreflect.ValueOfMessage(m.ProtoReflect())
	for _, field := range p {
		value = value.Message().Get(field)
		if field.IsList() {
			value = value.List().Get(0)
		}
	}
	return value.String()
}

func TestUnknownFieldsAreRefusedAtAnyDepth(t *testing.T) {
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	refuses := func(format int, data []byte, m proto.Message, name string) {
		t.Helper()
		var malformed *countersign.MalformedError
		require.ErrorAs(t, receive(t, format, data, m), &malformed, "%q", data)
		assert.Contains(t, malformed.Field, name)
	}
	for _, p := range requestPaths(t) {
		refuses(inBinary, unknown, p.request(), "999")
		refuses(inJSON, []byte(`{"later": null}`), p.request(), `"later"`)
		message := p.last().Message()
		if message == nil {
			continue
		}
		refuses(inBinary, p.binary(unknown), p.request(), "999 of "+string(message.Name()))
		if !p.last().IsMap() {
			refuses(inJSON, p.json(`{"later": 1}`), p.request(), `"later" of `+string(message.Name()))
		}
	}
	wrongType := protowire.AppendVarint(protowire.AppendTag(nil, 5, protowire.VarintType), 1)
	refuses(inBinary, wrongType, &pb.AppendEventsRequest{}, "effect_receipt")
}

func TestTheScanKnowsEachTypeOfField(t *testing.T) {
	varints := []protoreflect.Kind{protoreflect.BoolKind, protoreflect.Int32Kind, protoreflect.Int64Kind, protoreflect.Uint32Kind, protoreflect.Uint64Kind}
	for _, p := range requestPaths(t) {
		field := p.last()
		hasLength := field.Kind() == protoreflect.StringKind || field.Kind() == protoreflect.MessageKind
		isVarint := slices.Contains(varints, field.Kind()) && !field.IsList()
		assert.True(t, hasLength || isVarint, "teach wireTypeOf about %s", field.FullName())
	}
}

func TestTheClientIgnoresUnknownFields(t *testing.T) {
	later := [][]byte{inBinary: []byte("\x0a\x01x\xb8\x3e\x01"), inJSON: []byte(`{"later": {"a": 1}, "state": "x"}`)}
	for format, codec := range wire.ClientCodecs() {
		var m pb.Settled
		require.NoError(t, codec.UnmarshalRead(t.Context(), bytes.NewReader(later[format]), &m))
		assert.Equal(t, "x", m.GetState())
	}
}

func TestTheClientAcceptsEachEmptyResponse(t *testing.T) {
	methods := pb.File_countersign_v1_store_proto.Services().ByName("Store").Methods()
	for i := range methods.Len() {
		response, err := protoregistry.GlobalTypes.FindMessageByName(methods.Get(i).Output().FullName())
		require.NoError(t, err)
		var text bytes.Buffer
		require.NoError(t, wire.ServerCodecs()[inJSON].MarshalWrite(t.Context(), &text, response.New().Interface()))
		assert.NoError(t, wire.ClientCodecs()[inJSON].UnmarshalRead(t.Context(), &text, response.New().Interface()), methods.Get(i).Name())
	}
}

// markedAsJSONText returns the fields whose comment in store.proto says so, as in "Record.payload".
func markedAsJSONText(t *testing.T) (fields []string) {
	source, err := os.ReadFile("../../proto/countersign/v1/store.proto")
	require.NoError(t, err)
	marked := regexp.MustCompile(`JSON text\.\n\s*string (\w+) =`)
	for _, message := range strings.Split(string(source), "\nmessage ")[1:] {
		name, _, _ := strings.Cut(message, " ")
		for _, match := range marked.FindAllStringSubmatch(message, -1) {
			fields = append(fields, name+"."+match[1])
		}
	}
	require.Contains(t, fields, "Record.payload")
	return fields
}

func TestUnquotedJSONTextKeepsItsBytes(t *testing.T) {
	marked := markedAsJSONText(t)
	texts := []string{
		"{ \"b\":12345678901234567890.10, \"a\" :\t[\"}\\\"\\\\\", \"\\u00e9é<\u2028\"],\r\n\"a\":1e400 }", `[]`, `true`, `-1.0`,
		strings.Repeat("[", 600) + strings.Repeat("]", 600),
	}
	for _, p := range requestPaths(t) {
		field := p.last()
		if field.Kind() != protoreflect.StringKind || field.ContainingMessage().IsMapEntry() {
			continue
		}
		if !slices.Contains(marked, fmt.Sprint(field.ContainingMessage().Name(), ".", field.Name())) {
			assert.ErrorIs(t, receive(t, inJSON, p.json("{}"), p.request()), countersign.ErrMalformed, field.FullName())
			continue
		}
		for _, text := range texts {
			for _, value := range []string{text, string(must(json.Marshal(text)))} {
				m := p.request()
				require.NoError(t, receive(t, inJSON, p.json(value), m), field.FullName())
				assert.Equal(t, text, p.text(m))
			}
		}
	}
}

func TestSeveralTextsAndBothSpellingsInOneRequest(t *testing.T) {
	var m pb.RecordOccurrencesRequest
	const request = ` {"records": [{"payload":[1] ,"order_key":"k"}, {"payload": null}, {"p\u0061yload": {"payload": {}}}], "allowPartial": true} `
	require.NoError(t, receive(t, inJSON, []byte(request), &m))
	want := &pb.RecordOccurrencesRequest{Records: []*pb.Record{{Payload: "[1]", OrderKey: "k"}, {}, {Payload: `{"payload": {}}`}}, AllowPartial: true}
	assert.True(t, proto.Equal(want, &m), "got %v", &m)
	assert.NoError(t, receive(t, inJSON, nil, &pb.ReadCapabilitiesRequest{}), "a POST without a body")
}

func TestAnUnreadableRequestIsMalformed(t *testing.T) {
	deep := strings.Repeat("[", 1<<20)
	for _, request := range []string{
		`[]`, `{`, `{"payload": {a}}`, `{"payload": [}}`, `{"payload": }`, `{"payload": nil}`, `{"payload": 01}`, "{\"payload\": [\"\xff\"]}",
		`{"payload": {}} {}`, `{"payload": {}, "payload": {}}`, `{"trigger": "a",}`, `{"trigger": "a\`, `{"priority": 2147483648}`, `{"delay": "1h"}`,
		`{"payload": ` + deep, `{"scope": ` + deep + strings.Repeat("]", 1<<20) + `}`,
	} {
		assert.ErrorAs(t, receive(t, inJSON, []byte(request), &pb.RecordOccurrenceRequest{}), new(*countersign.MalformedError), "%.50s", request)
	}
	for _, request := range []string{"\x0a", "\x0a\x05a", "\x0a\x01\xff", "\x00", "\x80", strings.Repeat("\x0b", 1<<20)} {
		assert.ErrorAs(t, receive(t, inBinary, []byte(request), &pb.RecordOccurrenceRequest{}), new(*countersign.MalformedError), "%.50q", request)
	}
}

func TestLongListsAreRefusedBeforeTheyAreDecoded(t *testing.T) {
	const length = 50_000
	tags := bytes.Repeat([]byte("\x3a\x00"), 100)
	filter := protowire.AppendBytes([]byte("\x1a"), tags)
	for name, c := range map[string]struct {
		format int
		data   []byte
		m      proto.Message
		want   countersign.LimitError
	}{
		"events":         {inBinary, bytes.Repeat([]byte("\x1a\x00"), length), &pb.AppendEventsRequest{}, countersign.LimitError{Field: "events", Limit: 1000, Actual: length}},
		"events in JSON": {inJSON, []byte(`{"events": [` + strings.Repeat("{},", length) + `{}]}`), &pb.AppendEventsRequest{}, countersign.LimitError{Field: "events", Limit: 1000, Actual: length + 1}},
		"nested":         {inJSON, []byte(`{"filter": {"eventTypes": [` + strings.Repeat(`"",`, 100) + `""]}}`), &pb.ReadEventsRequest{}, countersign.LimitError{Field: "event types", Limit: 100, Actual: 101}},
		"map":            {inBinary, bytes.Repeat([]byte("\x3a\x00"), 1001), &pb.ClaimOccurrencesRequest{}, countersign.LimitError{Field: "definitions", Limit: 1000, Actual: 1001}},
		"map in JSON":    {inJSON, []byte(`{"definitions": {` + strings.Repeat(`"a":{},`, 1000) + `"b":{}}}`), &pb.ClaimOccurrencesRequest{}, countersign.LimitError{Field: "definitions", Limit: 1000, Actual: 1001}},
		"merged lists":   {inBinary, bytes.Repeat(filter, 2000), &pb.ReadEventsRequest{}, countersign.LimitError{Field: "request", Limit: 200_000, Actual: 200_001}},
	} {
		c.want.Unit = "items"
		assert.Equal(t, &c.want, receive(t, c.format, c.data, c.m), name)
		assert.Zero(t, proto.Size(c.m), name)
	}
}

func TestTheLargestValidListsAreAccepted(t *testing.T) {
	event := &pb.Event{Tags: slices.Repeat([]*pb.Tag{{}}, eventlog.MaxTags), Occurred: wire.EncodeTime(lastTime)}
	scope := &pb.ConcurrencyScope{EventTypes: make([]string, 100)}
	m := &pb.AppendEventsRequest{
		Events:            slices.Repeat([]*pb.Event{event}, eventlog.MaxEvents),
		ConcurrencyScopes: slices.Repeat([]*pb.ConcurrencyScope{scope}, eventlog.MaxScopes),
	}
	for format, codec := range wire.ClientCodecs() {
		assert.Equal(t, proto.Size(m), proto.Size(transmit(t, codec, wire.ServerCodecs()[format], m)))
	}
}

func TestOnlyResponsesInJSONHaveEmptyFields(t *testing.T) {
	var text strings.Builder
	for _, m := range []proto.Message{&pb.ClaimOccurrencesResponse{}, &pb.AppendEventsResponse{Sequence: "log", Count: 1}} {
		require.NoError(t, wire.ServerCodecs()[inJSON].MarshalWrite(t.Context(), &text, m))
	}
	require.NoError(t, wire.ClientCodecs()[inJSON].MarshalWrite(t.Context(), &text, &pb.ClaimOccurrencesRequest{}))
	assert.Equal(t, `{"jobs":[],"backlogs":[],"unattended":false}{"sequence":"log","count":1,"first":"0","last":"0","alreadyRecorded":false}{}`, text.String())
}

// FuzzJSONRequest compares the codec with protojson. It must read the same, and accept more only by taking texts as they stand.
func FuzzJSONRequest(f *testing.F) {
	f.Add([]byte(`{"events": [{"type": "a", "content": "{\"a\": 1}", "tags": [{"value": "\u00e9"}], "occurred": "2030-01-01T00:00:00Z"}]}`))
	f.Add([]byte(`{"events": [{"content": {"a": ["]\"", 1.0]}}], "effect_receipt": {"epoch": "7", "response": [ ]}}`))
	f.Add([]byte(`{"namespace": null, "concurrencyScopes": [{"seen": 1e2, "eventTypes": ["a"]}, {"noneYet": true}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		var got, want pb.AppendEventsRequest
		err := receive(t, inJSON, data, &got)
		isValid := json.Valid(data) // protojson overlooks some mistakes
		switch {
		case err != nil && !errors.Is(err, countersign.ErrMalformed):
			t.Fatalf("the error is no refusal: %v", err)
		case errors.As(err, new(*countersign.LimitError)), len(data) == 0:
		case protojson.Unmarshal(data, &want) == nil && isValid:
			require.NoError(t, err)
			require.True(t, proto.Equal(&want, &got), "want %v, got %v", &want, &got)
		case err == nil && isValid:
			texts := []string{got.GetEffectReceipt().GetResponse()}
			for _, event := range got.GetEvents() {
				texts = append(texts, event.GetContent())
			}
			isUnquoted := func(text string) bool { return json.Valid([]byte(text)) && bytes.Contains(data, []byte(text)) }
			require.True(t, slices.ContainsFunc(texts, isUnquoted), "got %v", &got)
		}
	})
}

func BenchmarkRequest(b *testing.B) {
	const payload = `{"order": 42, "items": [{"name": "tea", "price": 3.50}], "note": "leave it at the door"}`
	record := &pb.RecordOccurrenceRequest{Trigger: "send-invoice", IdempotencyId: "order-42", Payload: payload, Scope: wire.EncodeScope(queue)}
	quoted := must(protojson.Marshal(record))
	unquoted := bytes.Replace(quoted, must(json.Marshal(payload)), []byte(payload), 1)
	binary := must(proto.Marshal(record))
	codecs := wire.ServerCodecs()
	run := func(name string, read func(proto.Message) error) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := read(&pb.RecordOccurrenceRequest{}); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	with := func(format int, data []byte) func(proto.Message) error {
		return func(m proto.Message) error {
			return codecs[format].UnmarshalRead(b.Context(), bytes.NewBuffer(data), m)
		}
	}
	run("binary/unchecked", func(m proto.Message) error { return proto.Unmarshal(binary, m) })
	run("binary", with(inBinary, binary))
	run("json/unchecked", func(m proto.Message) error { return protojson.Unmarshal(quoted, m) })
	run("json/quoted", with(inJSON, quoted))
	run("json/unquoted", with(inJSON, unquoted))
}
