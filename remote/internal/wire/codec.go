package wire

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connectproto"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/countersign/countersign"
)

// MaxRequestBytes is the size of the largest request, after decompression.
const MaxRequestBytes = 32 << 20

// ClientCodecs returns the binary codec and that for JSON. They ignore unknown fields, and don't send fields that have their default
// value, which an older server might not know.
func ClientCodecs() []connect.Codec {
	return []connect.Codec{
		&connectproto.BinaryCodec{UnmarshalOptions: proto.UnmarshalOptions{DiscardUnknown: true}},
		&connectproto.JSONCodec{UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true}},
	}
}

// ServerCodecs returns the binary codec and that for JSON. They refuse a request with a [*countersign.MalformedError] if it can't
// be read or has an unknown field, and with a [*countersign.LimitError] if a list is too long.
//
// A response in JSON has all numbers, flags, texts and lists, also the empty ones. Only absent messages and times are left out.
func ServerCodecs() []connect.Codec {
	return []connect.Codec{
		&serverCodec{name: connect.CodecNameProto, marshal: marshalBinary, unmarshal: unmarshalBinary},
		&serverCodec{name: connect.CodecNameJSON, marshal: marshalJSON, unmarshal: unmarshalJSON},
	}
}

// UnmarshalRequest decodes a request as the [ServerCodecs] do.
func UnmarshalRequest(data []byte, isJSON bool, m proto.Message) error {
	if isJSON {
		return unmarshalJSON(data, m)
	}
	return unmarshalBinary(data, m)
}

type serverCodec struct {
	name      string
	marshal   func(dst *bytes.Buffer, m proto.Message) error // writes nothing if it fails
	unmarshal func(data []byte, m proto.Message) error
}

func (c *serverCodec) Name() string { return c.name }

// MarshalWrite repairs invalid UTF-8 instead of failing, because the store has already acted. A job's cause is stored
// unchecked, and a damaged row can have any bytes. Otherwise one such job would cost all jobs of its claim an attempt.
func (c *serverCodec) MarshalWrite(_ context.Context, dst io.Writer, msg any) error {
	m, ok := msg.(proto.Message)
	if !ok {
		return fmt.Errorf("%w: got %T", connectproto.ErrNotProtoMessage, msg)
	}
	buffer, isBuffer := dst.(*bytes.Buffer)
	if !isBuffer {
		buffer = &bytes.Buffer{}
	}
	err := c.marshal(buffer, m)
	if err != nil {
		repaired := proto.Clone(m)
		rewriteTexts(repaired.ProtoReflect(), Text)
		err = c.marshal(buffer, repaired)
	}
	if err == nil && !isBuffer {
		_, err = buffer.WriteTo(dst)
	}
	return err
}

func (c *serverCodec) UnmarshalRead(_ context.Context, src io.Reader, msg any) error {
	m, ok := msg.(proto.Message)
	if !ok {
		return fmt.Errorf("%w: got %T", connectproto.ErrNotProtoMessage, msg)
	}
	if buffer, isBuffer := src.(*bytes.Buffer); isBuffer {
		return c.unmarshal(buffer.Next(buffer.Len()), m)
	}
	data, err := io.ReadAll(src)
	if err != nil {
		return err
	}
	return c.unmarshal(data, m)
}

func marshalBinary(dst *bytes.Buffer, m proto.Message) error {
	dst.Grow(proto.Size(m))
	data, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(dst.AvailableBuffer(), m)
	if err == nil {
		dst.Write(data)
	}
	return err
}

func marshalJSON(dst *bytes.Buffer, m proto.Message) error {
	data, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(m)
	if err != nil {
		return err
	}
	return json.Compact(dst, data) // protojson adds spaces that differ between builds
}

func unmarshalBinary(data []byte, m proto.Message) error {
	var s binaryScanner
	if err := s.message(data, m.ProtoReflect().Descriptor()); err != nil {
		return err
	}
	return unreadable(proto.Unmarshal(data, m))
}

func unmarshalJSON(data []byte, m proto.Message) error {
	quoted, err := scanJSON(data, m.ProtoReflect().Descriptor())
	if err != nil {
		return err
	}
	if err := protojson.Unmarshal(quoted, m); err != nil {
		return cmp.Or(findWrongValue(quoted, m.ProtoReflect().Descriptor()), unreadable(err))
	}
	return nil
}

// unreadable makes a refusal of an error of package protobuf, which can be nil.
func unreadable(err error) error {
	if err == nil {
		return nil
	}
	// The package prints one of two kinds of space after its name.
	problem := strings.TrimSpace(strings.TrimPrefix(err.Error(), "proto:"))
	return &countersign.MalformedError{Field: "request", Reason: "can't be read: " + cutText(problem, 200)}
}
