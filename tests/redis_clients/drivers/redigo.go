// The redigo driver. The request loop is in lines.go.
package main

import (
	"crypto/tls"

	"github.com/gomodule/redigo/redis"
)

var connection redis.Conn

func connect(to target, config *tls.Config) (err error) {
	connection, err = redis.Dial("tcp", to.addresses()[0], redis.DialUsername(to.User), redis.DialPassword(to.Password), redis.DialDatabase(to.DB),
		redis.DialUseTLS(config != nil), redis.DialTLSConfig(config))
	return err
}

// Errors from Send are ignored, because the Do that flushes reports them again.
func count(key, times any) {
	for n := 0; n < int(times.(float64)); n++ {
		connection.Send("INCR", key)
		connection.Send("GET", key)
	}
}

func scan(pattern any) (any, error) {
	cursor, keys := "0", []any{}
	for {
		page, err := redis.Values(connection.Do("SCAN", cursor, "MATCH", pattern, "COUNT", 2))
		if err != nil {
			return nil, err
		}
		cursor, keys = string(page[0].([]byte)), append(keys, page[1].([]any)...)
		if cursor == "0" {
			return keys, nil
		}
	}
}

func call(operation string, arguments []any) (any, error) {
	switch operation {
	case "close":
		return nil, connection.Close()
	case "create":
		reply, err := connection.Do("SET", arguments[0], arguments[1], "NX", "EX", arguments[2])
		return reply != nil, err
	case "mget":
		return connection.Do("MGET", arguments[0].([]any)...)
	case "delete":
		return connection.Do("DEL", arguments[0].([]any)...)
	case "pipeline":
		count(arguments[0], arguments[1])
		return connection.Do("")
	case "transaction":
		connection.Send("MULTI")
		count(arguments[0], arguments[1])
		return connection.Do("EXEC")
	case "scan":
		return scan(arguments[0])
	default:
		return connection.Do(operation, arguments...)
	}
}

// Returns the reply with byte slices converted to strings, or the first error in the reply.
func decoded(reply any, err error) (any, error) {
	switch reply := reply.(type) {
	case redis.Error:
		return nil, reply
	case []byte:
		return string(reply), err
	case []any:
		for n := 0; n < len(reply) && err == nil; n++ {
			reply[n], err = decoded(reply[n], nil)
		}
	}
	return reply, err
}

func run(operation string, arguments []any) (any, error) {
	return decoded(call(operation, arguments))
}
