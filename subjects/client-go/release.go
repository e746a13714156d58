//go:build !newest

package main

import "github.com/tikv/client-go/v2/txnkv/transaction"

// Adapters for the API of the latest client-go release. newest.go has the equivalents for the newest pre-release.

func valueOf(value []byte) []byte { return value }

func keyBefore(txn *transaction.KVTxn, key []byte) ([]byte, error) {
	iterator, err := txn.IterReverse(key)
	if err != nil {
		return nil, err
	}
	return iterator.Key(), nil
}
