; Asks Jepsen's own kafka checker about histories. Reads lines `FILE [ww-deps] [subscribe]` from standard input, and answers each
; with `VERDICT: ANOMALY…; allowed: ANOMALY…`. Needs jepsen and what it depends on in the class path:
;   java -cp … clojure.main judge.clj
(require '[clojure [edn :as edn] [string :as str]]
         '[clojure.java.io :as io]
         '[jepsen [history :as h]]
         '[jepsen.tests.kafka :as kafka])
(import '(java.io PushbackReader))

(defn ops [file]
  (with-open [text (PushbackReader. (io/reader file))]
    (into [] (take-while some?) (repeatedly #(edn/read {:eof nil} text)))))

; Beside the cycle that it names, Elle tells of which levels there are cycles, and where it lacked the time to look for more.
(defn named [errors]
  (->> errors (map name) (remove #(re-find #"-cycle-exists$|^cycle-search-timeout$" %)) sort (str/join " ")))

(defn judge [file words]
  (let [test    {:ww-deps  (contains? words "ww-deps")
                 :sub-via (if (words "subscribe") #{:subscribe} #{:assign})}
        history (h/history (mapv h/op (ops file)))
        errors  (keys (:errors (kafka/analysis history test)))
        allowed (kafka/allowed-error-types test)]
    (str (if (every? allowed errors) "valid" "invalid")
         ": " (named (remove allowed errors))
         "; allowed: " (named (filter allowed errors)))))

(doseq [line (line-seq (io/reader *in*))]
  (let [[file & words] (str/split line #" ")]
    ; Jepsen calls a history's validity unknown where its checker throws.
    (println (try (judge file (set words)) (catch Throwable _ "undecided")))
    (flush)))
(shutdown-agents)
