package engine_test

import (
	"testing"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/testing/harness/flowshop"
	"github.com/stretchr/testify/assert"
)

func TestLossOfADamagedChildHoldsItsParent(t *testing.T) {
	s := newFlowShop(t)
	child := s.Job(flowshop.Parent, "slow")
	s.change(child, "flow/"+flowstore.HeadName, values{"response": []byte(`{"steps":"2"}`)})
	s.erase(child)
	s.Run()
	assert.Contains(t, s.Read(s.Job(flowshop.Parent)).LastError, "ended without undoing")
}

func TestEndOfAChildWakesItsDamagedParent(t *testing.T) {
	for name, end := range map[string]func(s flowShop, child string){
		"completed": func(s flowShop, child string) { s.Pay(child) },
		"erased":    func(s flowShop, child string) { s.erase(child) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newFlowShop(t)
			parent := s.Job(flowshop.Parent)
			child := s.Job(flowshop.Parent, "slow")
			before := s.Read(parent).Epoch
			s.rewrite(parent, "flow-step/slow", `"position":3`, `"position":"3"`)
			end(s, child)
			s.Run()
			assert.Greater(t, s.Read(parent).Epoch, before)
		})
	}
}
