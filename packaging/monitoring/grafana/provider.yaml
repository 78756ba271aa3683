# Makes Grafana load the Pinion dashboards. Copy this file to /etc/grafana/provisioning/dashboards/pinion.yaml.
apiVersion: 1
providers:
  - name: pinion
    folder: Pinion
    type: file
    options:
      path: /usr/share/pinion/monitoring/grafana
