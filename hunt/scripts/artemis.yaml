# Apache Artemis 2.57.0 with MQTT clients. sunder installs the broker itself with Maven. To repeat the hunt:
#
#   pip install paho-mqtt
#   sunder campaign artemis.yaml --plugin artemis_mqtt.py
name: hunt-artemis
workers: 1
retries: 0
seeds: 1..2
defaults: {time: 30s}
parts:
  # A reader with waiting messages connects for a moment, without any fault.
  - systems: artemismqtt
    workloads: queue
    nemeses: none
    settings: [{nodes: 1, rate: 30, time: 15s, options: {device: reports}}]
  # The broker, or a primary with a backup, dies. Afterwards, senders connect with the same names or with new ones.
  - systems: artemismqtt
    workloads: queue
    defaults:
      faults:
        - {at: 8s, fault: kill, nodes: n1}
        - {at: 11s, fault: restart, nodes: n1}
    settings: [{nodes: 1, options: {names: same}}, {nodes: 1, options: {names: new}}]
  - systems: artemismqtt
    workloads: queue
    defaults:
      faults:
        - {at: 8s, fault: kill, nodes: n1}
    settings: [{nodes: 2, options: {names: same}}, {nodes: 2, options: {names: new}}]
