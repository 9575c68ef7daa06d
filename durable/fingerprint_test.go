package durable_test

import (
	"encoding/hex"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func withVersions(schema, codec uint32, body string) []byte {
	return durable.FingerprintPayload(durable.Payload{SchemaVersion: schema, CodecVersion: codec, Bytes: []byte(body)})
}

func TestFingerprintsNeverChange(t *testing.T) {
	const sum = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
	assert.Equal(t, sum, hex.EncodeToString(durable.Fingerprint([]byte("abc"))))
	assert.Equal(t, sum+hex.EncodeToString([]byte("countersign/inbox/v1"))+"0000010200000003", hex.EncodeToString(withVersions(258, 3, "abc")))
}

func TestHostComparesVersionsIfBothFingerprintsHaveThem(t *testing.T) {
	plain := durable.Fingerprint([]byte("book"))
	for name, c := range map[string]struct {
		first, again []byte
		isDuplicate  bool
	}{
		"the same":                 {withVersions(1, 2, "book"), withVersions(1, 2, "book"), true},
		"after the switch":         {plain, withVersions(1, 2, "book"), true},
		"after a rollback":         {withVersions(1, 2, "book"), plain, true},
		"another schema":           {withVersions(1, 2, "book"), withVersions(2, 2, "book"), false},
		"another codec":            {withVersions(1, 2, "book"), withVersions(1, 1, "book"), false},
		"swapped versions":         {withVersions(1, 2, "book"), withVersions(2, 1, "book"), false},
		"another body":             {withVersions(1, 2, "book"), withVersions(1, 2, "lamp"), false},
		"another body, switched":   {plain, withVersions(1, 2, "lamp"), false},
		"another body, rollback":   {withVersions(1, 2, "lamp"), plain, false},
		"no fingerprint":           {nil, withVersions(1, 2, ""), false},
		"only the same first part": {plain, append(durable.Fingerprint([]byte("book")), make([]byte, 28)...), false},
	} {
		t.Run(name, func(t *testing.T) {
			db := memory.New()
			orders := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})
			grant := durable.Grant{Owner: "order-42"}
			_, err := orders.Handle(t.Context(), grant, durable.Inbox{ID: "1", Fingerprint: c.first}, add{Item: "book"})
			require.NoError(t, err)
			res, err := orders.Handle(t.Context(), grant, durable.Inbox{ID: "1", Fingerprint: c.again}, add{Item: "book"})
			assert.Equal(t, c.isDuplicate, res.Duplicate)
			if !c.isDuplicate {
				require.ErrorAs(t, err, new(*durable.IdentityConflictError))
			}
			handled, err := db.ListMessages(t.Context(), durable.ListMessages{Owner: grant.Owner})
			require.NoError(t, err)
			require.Len(t, handled, 1)
			assert.Equal(t, string(c.first), string(handled[0].Fingerprint))
		})
	}
}

func TestFingerprintWithoutAVersionIsMalformed(t *testing.T) {
	db := memory.New()
	orders := durable.NewHost(db, orderMachine, &durable.HostOptions{Create: true})
	for _, fingerprint := range [][]byte{withVersions(0, 0, "a"), withVersions(1, 0, "a"), withVersions(durable.MaxVersion+1, 1, "a")} {
		in := durable.Inbox{ID: "1", Fingerprint: fingerprint}
		_, err := orders.Handle(t.Context(), durable.Grant{Owner: "order-42"}, in, add{})
		require.ErrorIs(t, err, countersign.ErrMalformed)
		_, err = db.CommitOwner(t.Context(), durable.Commit{Owner: "order-42", Create: true, Inbox: in, State: durable.Append(v1("a"))})
		require.ErrorIs(t, err, countersign.ErrMalformed)
	}
}
