// redigo; libraries.py describes the lines.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"

	"github.com/gomodule/redigo/redis"
)

var connection redis.Conn

func connect(to map[string]any) (err error) {
	user, _ := to["user"].(string)
	password, _ := to["password"].(string)
	options := []redis.DialOption{redis.DialUsername(user), redis.DialPassword(password), redis.DialDatabase(int(to["db"].(float64)))}
	if path, hasTLS := to["ca"].(string); hasTLS {
		pem, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(pem)
		options = append(options, redis.DialUseTLS(true), redis.DialTLSConfig(&tls.Config{RootCAs: roots}))
	}
	connection, err = redis.Dial("tcp", fmt.Sprintf("%v:%v", to["host"], to["ports"].([]any)[0]), options...)
	return err
}

// An error of Send comes again from the Do that flushes.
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

func run(operation string, arguments []any) (any, error) {
	switch operation {
	case "connect":
		return nil, connect(arguments[0].(map[string]any))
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

// The reply with strings for bytes, or the first error in it.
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

func main() {
	lines, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var line []any
		if lines.Decode(&line) != nil {
			return
		}
		if result, err := decoded(run(line[0].(string), line[1:])); err != nil {
			answers.Encode(map[string]any{"error": err.Error()})
		} else {
			answers.Encode(map[string]any{"result": result})
		}
	}
}
